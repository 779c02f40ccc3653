//! The dependencies that a broker's worker shares with its reads and isolated sends.

use std::sync::Arc;

use super::send_checks::SendChecks;
use crate::metrics::ByWhy;
use crate::shutdown::Stopping;
use crate::upstream::broker_clock::BrokerClock;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;
use crate::upstream::probe::write_status::WriteStatus;

pub(super) struct BrokerContext<S> {
    pub(super) broker: String,
    pub(super) source: S,
    pub(super) cluster: Cluster,
    pub(super) pool: Pool,
    pub(super) clock: Arc<BrokerClock>,
    pub(super) writes: Arc<WriteStatus>,
    pub(super) retries: ByWhy,
    pub(super) checks: Arc<SendChecks>,
    pub(super) stopping: Stopping,
}
