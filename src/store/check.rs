//! Reads everything again: for operators, and while the store runs.

pub(super) mod inspect;
pub(super) mod scrub;
