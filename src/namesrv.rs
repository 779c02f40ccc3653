//! The name server facade: serves routes that list the proxy's ports instead of the brokers'.

pub mod endpoints;
pub mod facade;
pub mod routes;
