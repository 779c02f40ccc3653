//! Queues between the store's threads: to the writer, the wheel and the far levels.

pub(super) mod holds;
pub(super) mod linger;
mod mailbox;
pub(super) mod recent_cancels;
pub(super) mod to_far;
pub(super) mod to_wheel;
pub(super) mod to_writer;
