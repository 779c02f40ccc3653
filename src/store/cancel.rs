//! Cancels, reschedules and transfers messages, and searches the cancel records that this leaves.

pub(super) mod before_format_4;
pub(super) mod change;
pub(super) mod migrated;
pub(super) mod removal;
pub(super) mod search;
