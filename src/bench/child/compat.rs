//! The released way to run a child process, for callers of [`crate::cli::parse`].

use std::net::SocketAddr;
use std::time::Duration;

use super::{run_copy_relay, run_proxy};
use crate::config::Config;

/// What the child process runs.
#[derive(Debug)]
pub enum Role {
    /// The proxy, with its clock set ahead by this duration.
    Proxy(Box<Config>, Duration),
    /// A relay that only copies bytes to and from this address.
    Copy(SocketAddr),
}

/// Runs until the process is killed or its parent exits.
pub async fn run(role: Role) -> anyhow::Result<()> {
    match role {
        Role::Proxy(config, clock_offset) => run_proxy(*config, clock_offset).await,
        Role::Copy(to) => run_copy_relay(to, None).await,
    }
}
