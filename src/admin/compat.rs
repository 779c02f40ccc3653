//! The released forms of the server's options and statistics. They cover only the monitoring
//! endpoints.

use super::stats::Stats;
use super::{ServerOptions, State};
use crate::config::Settings;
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
    pub fn read(metrics: &Metrics, config: &Settings) -> Result<Self, std::fmt::Error> {
        Self::with_flags(metrics, config.flags())
    }
}
