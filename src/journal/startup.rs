//! What is checked and recorded before the journal starts.

pub(super) mod first_start;
pub(super) mod setup;
pub(super) mod unused_check;
