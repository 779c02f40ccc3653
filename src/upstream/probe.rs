//! Asks a broker in advance what it would do with a message, before the proxy accepts one.

pub(crate) mod acl;
pub(crate) mod cache;
pub(crate) mod new_topics;
pub(super) mod recent_routes;
pub(crate) mod signature;
pub(crate) mod size;
pub(crate) mod topic;
pub(super) mod write_check;
pub(crate) mod write_status;
