//! The released forms of the server's options, which serve only the monitoring endpoints.

pub use super::ServerOptions as Pages;
use super::{ServerOptions, State};

impl From<State> for ServerOptions {
    fn from(state: State) -> Self {
        Self { flags: state.config.flags(), state, api: None, tls_acceptor: None }
    }
}
