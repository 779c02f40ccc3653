//! This proxy's membership of the discovery groups at one broker.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{DiscoveryGroup, GroupError, ProxyId};
use crate::upstream::client::Client;
use crate::upstream::pool::Pool;

/// The period of stock clients.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A broker logs each join and each departure, so groups are left only this often.
const LEAVE_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(crate) struct GroupMember {
    pub(crate) client: Client,
    groups: BTreeSet<DiscoveryGroup>,
    connected_at: Instant,
    last_heartbeat: Instant,
}

impl GroupMember {
    pub(crate) async fn connect(
        pool: &Pool,
        address: &str,
        id: &ProxyId,
        groups: BTreeSet<DiscoveryGroup>,
    ) -> Result<Self, GroupError> {
        let client = pool.own(address).await?;
        super::join(&client, id, &groups).await?;
        let now = Instant::now();
        Ok(Self { client, groups, connected_at: now, last_heartbeat: now })
    }

    /// Whether it is time for a new connection that is only in `groups`.
    pub(crate) fn should_be_replaced(&self, groups: &BTreeSet<DiscoveryGroup>) -> bool {
        self.connected_at.elapsed() >= LEAVE_INTERVAL && !self.groups.is_subset(groups)
    }

    /// Joins `groups`, and stays in the earlier ones.
    pub(crate) async fn join(
        &mut self,
        id: &ProxyId,
        groups: BTreeSet<DiscoveryGroup>,
    ) -> Result<(), GroupError> {
        if groups.is_subset(&self.groups) && self.last_heartbeat.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(());
        }
        self.groups.extend(groups);
        self.last_heartbeat = Instant::now();
        super::join(&self.client, id, &self.groups).await
    }
}
