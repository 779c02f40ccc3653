//! Moves a series out of a queue that its topic no longer offers for writing.
//!
//! A broker accepts sends to such a queue for as long as it is readable, so no delivery fails.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use tokio::task::JoinHandle;

use super::failover::Route;
use crate::clock::since_boot;
use crate::remoting::send::SendField;
use crate::remoting::stored;
use crate::store::Hold;
use crate::task::spawn_boxed;
use crate::upstream::nameservers::NameServers;

const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_TOPICS: usize = 10_000;

pub(crate) struct WriteQueues {
    nameservers: NameServers,
    /// By topic, with the time of the query.
    routes: DashMap<Vec<u8>, (Duration, Route)>,
}

impl WriteQueues {
    pub(crate) fn new(nameservers: NameServers) -> Self {
        Self { nameservers, routes: DashMap::new() }
    }

    /// Starts a query unless the topic has had one recently.
    pub(super) fn refresh(self: &Arc<Self>, topic: &[u8]) -> Option<JoinHandle<()>> {
        if self.routes.get(topic).is_some_and(|it| since_boot() < it.0 + REFRESH_INTERVAL) {
            return None;
        }
        if self.routes.len() >= MAX_TOPICS {
            self.routes.clear();
        }
        let (this, topic) = (Arc::clone(self), topic.to_vec());
        self.routes.entry(topic.clone()).or_default().0 = since_boot();
        Some(spawn_boxed(async move {
            let response = this.nameservers.route(&topic).await.ok();
            let route = response.and_then(|it| Route::read(&it.body).ok()).unwrap_or_default();
            this.routes.insert(topic, (since_boot(), route));
        }))
    }

    pub(super) fn remap(&self, series: &mut Hold) {
        let lane = &mut series.lane;
        let count = self.routes.get(&lane.topic[..]).and_then(|it| {
            // A static topic never loses a logical queue.
            it.1.write_queues(lane.broker_name()).filter(|_| !it.1.is_static_on(lane.broker_name()))
        });
        if let Some(count) = count.filter(|it| (1..=lane.queue).contains(it))
            && let Ok(mut header) = stored::decode(&series.header)
        {
            lane.queue %= count;
            header.set_field(SendField::QueueId, lane.queue.to_string());
            series.header = stored::for_series(&stored::encode(&header));
        }
    }
}
