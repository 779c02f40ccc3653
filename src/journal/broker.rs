//! Reading and writing a queue on its broker.

pub(super) mod connection;
pub(super) mod facts;
pub(super) mod queue_ends;
pub(super) mod tail;
pub(super) mod topic_routes;
pub(super) mod view;
