//! What the journal writes: entries, their headers and records, their encryption, and the ownership
//! files. Released formats must stay readable.

pub(super) mod coverage;
pub(super) mod encryption;
pub(super) mod entry;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
pub(super) mod header;
pub(super) mod keys;
pub(super) mod last_holds;
pub(super) mod owner_state;
pub(super) mod record;
