//! This proxy's membership of the discovery groups at one broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::{DiscoveryGroup, GroupError, ProxyId};
use crate::upstream::client::Client;
use crate::upstream::pool::Pool;

/// The period of stock clients.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Drop it after an error, because the broker may have executed the request.
pub(crate) struct GroupMember {
    pub(crate) client: Client,
    pub(crate) id: ProxyId,
    /// With this proxy's note in each.
    groups: BTreeMap<DiscoveryGroup, String>,
    last_heartbeat: Instant,
}

impl GroupMember {
    /// Joins the group of all proxies on a connection of its own.
    pub(crate) async fn connect(
        pool: &Pool,
        address: &str,
        id: &ProxyId,
    ) -> Result<Self, GroupError> {
        let (client, id) = (pool.own(address).await?, id.clone());
        let mut this = Self { client, id, groups: BTreeMap::new(), last_heartbeat: Instant::now() };
        this.join(BTreeSet::from([DiscoveryGroup::All])).await?;
        Ok(this)
    }

    /// Joins `groups`, and stays in the earlier ones.
    pub(crate) async fn join(
        &mut self,
        mut groups: BTreeSet<DiscoveryGroup>,
    ) -> Result<(), GroupError> {
        groups.retain(|it| !self.groups.contains_key(it));
        if !groups.is_empty() {
            super::join(&self.client, &self.id.client_id(""), &groups).await?;
            self.groups.extend(groups.into_iter().map(|it| (it, String::new())));
        }
        Ok(())
    }

    pub(crate) async fn leave(
        &mut self,
        groups: BTreeSet<DiscoveryGroup>,
    ) -> Result<(), GroupError> {
        // A broker keeps a client id in memory until it is unregistered with the same note.
        let joined = groups.into_iter().filter_map(|group| self.groups.remove_entry(&group));
        let ids = Vec::from_iter(joined.map(|(group, note)| (group, self.id.client_id(&note))));
        let requests =
            Vec::from_iter(ids.iter().map(|(group, id)| super::leave(&self.client, id, *group)));
        try_join_all(requests).await.map(drop)
    }

    /// A broker keeps the client id with which a connection has joined, so this joins again.
    pub(crate) async fn set_note(
        &mut self,
        group: DiscoveryGroup,
        note: String,
    ) -> Result<(), GroupError> {
        let groups = BTreeSet::from([group]);
        self.leave(groups.clone()).await?;
        super::join(&self.client, &self.id.client_id(&note), &groups).await?;
        self.groups.insert(group, note);
        Ok(())
    }

    /// Repeats the heartbeats if they are due.
    pub(crate) async fn keep_alive(&mut self) -> Result<(), GroupError> {
        if self.last_heartbeat.elapsed() < HEARTBEAT_INTERVAL {
            return Ok(());
        }
        let mut by_note = BTreeMap::<_, BTreeSet<_>>::new();
        for (group, note) in &self.groups {
            by_note.entry(note).or_default().insert(*group);
        }
        for (note, groups) in by_note {
            super::join(&self.client, &self.id.client_id(note), &groups).await?;
        }
        self.last_heartbeat = Instant::now();
        Ok(())
    }
}
