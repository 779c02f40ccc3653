//! The state that a group of proxies shares, and how two copies of it are merged and saved.
//!
//! Operators set pauses, rate limits and redirects, which `dispatch` enforces. The journal keeps
//! its roster, members, moves and losses here, because they are saved and replicated with those.

mod locations;
mod losses;
mod pauses;
mod proxies;
mod redirects;
mod replication;
mod roster;
mod series_pauses;
pub(crate) mod store;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::locations::QueueMove;
use self::losses::QueueLoss;
pub(crate) use self::pauses::{NewPause, PauseKind};
pub(crate) use self::proxies::Membership;
use self::proxies::ProxyEntry;
pub(crate) use self::redirects::{default_target, redirect_command, suggest_redirect};
pub(crate) use self::replication::Override;
use self::replication::Versions;
use self::roster::RosterEntry;
pub(crate) use self::roster::{ListedQueue, Listing, drop_command};
pub(crate) use self::series_pauses::series_key;
use crate::clock::EpochMs;
use crate::util::shell::ShellCommand;

/// All operator overrides, by topic or broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Overrides)]
pub(crate) struct Overrides {
    #[serde(default)]
    pub(crate) paused: BTreeMap<String, Pause>,
    /// By topic and name, with a space between them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) series_pauses: BTreeMap<String, Pause>,
    /// Rate limits in messages per second, by topic.
    #[serde(default)]
    pub(crate) rates: BTreeMap<String, u32>,
    /// The quotas that replace `--max-pending`, by topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) quotas: BTreeMap<String, u32>,
    /// Target broker by source broker.
    #[serde(default)]
    pub(crate) redirects: BTreeMap<String, String>,
    /// The redirects that do not wait for a journal's lease: target broker by source broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) forced: BTreeMap<String, String>,
    /// The redirects that move messages to the target's journal: target broker by source broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) permanent: BTreeMap<String, String>,
    /// The current name of each renamed broker, by its former name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) renamed: BTreeMap<String, String>,
    /// The latest move of each journal queue of a renamed broker, by broker and journal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moves: BTreeMap<String, BTreeMap<String, QueueMove>>,
    /// The journal queues of this proxy's group, by journal and broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) roster: BTreeMap<String, BTreeMap<String, RosterEntry>>,
    /// The journal queues that have lost entries, by journal and broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) losses: BTreeMap<String, BTreeMap<String, QueueLoss>>,
    /// The proxies of this proxy's group, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) proxies: BTreeMap<String, ProxyEntry>,
    /// The addresses of evacuation targets that are not peers and may have named messages, by store
    /// id. No name is confirmed while this map has an entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) name_targets: BTreeMap<String, String>,
    /// No named half message has a later stamp, in microseconds. Zero if there has been none.
    #[serde(default, skip_serializing_if = "crate::api::is_default")]
    pub(crate) half_stamp_bound: u64,
    #[serde(default)]
    pub(crate) versions: Versions,
    /// For each paused topic, a time after which this proxy has started no delivery. Not
    /// replicated.
    #[serde(default)]
    pub(crate) stopped_ms: BTreeMap<String, i64>,
}

/// An operator's pause of a topic's deliveries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct Pause {
    pub(crate) since_ms: i64,
    pub(crate) until_ms: i64,
    pub(crate) reason: String,
    pub(crate) by: String,
}

impl Overrides {
    /// Whether an operator has redirected this broker's messages with `--force`.
    pub(crate) fn is_forced(&self, broker: &str) -> bool {
        self.forced.get(broker).is_some_and(|to| self.redirects.get(broker) == Some(to))
    }

    /// Whether an operator has redirected this broker's messages with `--permanent` or `--force`.
    pub(crate) fn is_permanent(&self, broker: &str) -> bool {
        let is_current = |to| self.redirects.get(broker) == Some(to);
        self.permanent.get(broker).is_some_and(is_current) || self.is_forced(broker)
    }

    /// Drops expired pauses and old removal records.
    #[must_use]
    pub(crate) fn pruned(mut self, now_ms: EpochMs) -> Self {
        self.paused.retain(|_, pause| pause.until_ms > now_ms);
        self.stopped_ms.retain(|topic, _| self.paused.contains_key(topic));
        self.forget_old_removals(now_ms);
        self
    }
}

/// The consequence of an entry in [`Overrides::name_targets`], and its remedy.
pub(crate) fn explain_name_target(address: &str) -> String {
    let remove = ShellCommand::new("peers").flag("--remove", address);
    format!(
        "named messages may have been evacuated to {address}, which is not a peer, so no named \
         send is confirmed here. Evacuate all peers before you send names there. When those \
         messages have completed, and no more are sent there, run `{remove}`"
    )
}
