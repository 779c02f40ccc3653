//! Connections to brokers and name servers against peers that fail in every way a peer can.

mod client;
mod cluster;
mod idle_connections;
mod nameservers;
mod order;
mod pool;
