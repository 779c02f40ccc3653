//! The boxes between the threads of the store: to the writer, to the wheel, to the far levels.

pub(super) mod holds;
mod mailbox;
pub(super) mod to_far;
pub(super) mod to_wheel;
pub(super) mod to_writer;
