//! Integrity checks: offline inspection and background scrubbing.

pub(super) mod inspect;
pub(super) mod scrub;
