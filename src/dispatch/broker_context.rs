//! The dependencies that a broker's worker shares with its reads and isolated sends.

use std::sync::Arc;

use super::send_checks::SendChecks;
use crate::clock::Clock;
use crate::metrics::ByWhy;
use crate::shutdown::Stopping;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;

pub(super) struct BrokerContext<S> {
    pub(super) broker: String,
    pub(super) source: S,
    pub(super) cluster: Cluster,
    pub(super) pool: Pool,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) retries: ByWhy,
    pub(super) checks: Option<Arc<SendChecks>>,
    pub(super) stopping: Stopping,
    /// Whether each send needs the broker's configuration. False only for a library user's
    /// dispatcher that sends no batches.
    pub(super) needs_config: bool,
}
