//! `parked.json`: the last parked message of each lane.
//!
//! A restart or a redrive retries parked messages. If they are still rejected, they are parked again
//! within seconds, instead of being late for another `--park-after`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};
use crate::store::{Due, LaneKey};

/// Long enough to look the topic up on other brokers.
const PARK_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Each hourly retry renews the entry of a lane that still has parked messages.
const RETENTION_MS: i64 = 7 * 86_400_000;
const MAX_LANES: usize = 10_000;
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct SavedLanes {
    lanes: BTreeMap<String, LastParked>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LastParked {
    /// The due time and the log position of the last message in delivery order.
    place: (EpochMs, u64),
    /// A message that was stored after this position has not been parked, whatever its due time.
    highest_lsn: u64,
    parked_ms: EpochMs,
}

pub(crate) struct ParkedLanes(watch::Sender<SavedLanes>);

impl ParkedLanes {
    /// Also returns the task that saves the changes.
    pub(crate) fn load(
        disk: Disk,
        data_dir: &Path,
        now_ms: EpochMs,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let file = StateFile::new(disk, data_dir.join("parked.json"), Policy::Cache);
        let mut saved: SavedLanes = file.load_or_log().unwrap_or_default();
        saved.lanes.retain(|_, it| it.parked_ms.saturating_add(RETENTION_MS) > now_ms);
        let (sender, mut changes) = watch::channel(saved);
        let save = async move {
            while changes.changed().await.is_ok() {
                let lanes = changes.borrow_and_update().clone();
                if let Err(err) = file.save(lanes).await {
                    tracing::debug!(%err, "cannot write parked.json");
                }
                sleep(SAVE_INTERVAL).await;
            }
        };
        (Self(sender), save)
    }

    /// How long to retry the message before parking it. `usual` is the value of `--park-after`.
    pub(super) fn park_after(&self, lane: &LaneKey, message: Due, usual: Duration) -> Duration {
        let last = self.0.borrow().lanes.get(&name_of(lane)).copied();
        let was_parked = last.is_some_and(|last| {
            place_of(message) <= last.place && message.lsn.0 <= last.highest_lsn
        });
        if was_parked { usual.min(PARK_AGAIN_AFTER) } else { usual }
    }

    pub(super) fn record(&self, lane: &LaneKey, message: Due, now_ms: EpochMs) {
        let name = name_of(lane);
        self.0.send_modify(|SavedLanes { lanes }| {
            if lanes.len() < MAX_LANES || lanes.contains_key(&name) {
                let last = lanes.entry(name).or_default();
                last.place = last.place.max(place_of(message));
                last.highest_lsn = last.highest_lsn.max(message.lsn.0);
                last.parked_ms = now_ms;
            }
        });
    }
}

fn name_of(lane: &LaneKey) -> String {
    format!("{} {} {}", lane.broker, lane.topic.escape_ascii(), lane.queue)
}

fn place_of(message: Due) -> (EpochMs, u64) {
    (message.due_ms, message.lsn.0)
}
