//! Connections to brokers and name servers, tested against scripted peers with injected faults.

mod client;
pub(crate) mod cluster;
mod idle_connections;
mod nameservers;
mod order;
mod pool;
