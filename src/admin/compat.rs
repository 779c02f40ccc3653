//! The released forms of the server's options and statistics. They cover only the monitoring
//! endpoints.

pub use super::ServerOptions as Pages;
use super::stats::Stats;
use super::{ServerOptions, State};
use crate::config::Config;
use crate::metrics::Metrics;
use crate::net::descriptor_budget::DescriptorBudget;

impl From<State> for ServerOptions {
    fn from(state: State) -> Self {
        let descriptors = DescriptorBudget::default();
        Self {
            flags: state.config.flags(),
            state,
            api: None,
            handshake: Default::default(),
            descriptors,
        }
    }
}

impl Stats {
    /// Takes a snapshot of the metrics.
    pub fn read(metrics: &Metrics, config: &Config) -> Result<Self, std::fmt::Error> {
        Self::with_flags(metrics, config.flags())
    }
}
