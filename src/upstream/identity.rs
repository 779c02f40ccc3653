//! Recognizes our brokers, name servers and clusters, although their addresses and names change.

pub(crate) mod broker_check;
pub(crate) mod broker_names;
pub(crate) mod broker_stores;
pub mod cluster_binding;
pub(super) mod fingerprint;
pub(crate) mod known_brokers;
pub(super) mod name_server_check;
pub(super) mod registration;
