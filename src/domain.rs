//! The values that the store, the message path and the admin API all use. They are also part of
//! stored data and of the requests between peers, so their serialized forms must not change.

pub(crate) mod actor;
pub(crate) mod distribution;
pub(crate) mod ending;
pub(crate) mod import_kind;
pub(crate) mod runs;
pub(crate) mod stamp;
pub(crate) mod unfinished;
