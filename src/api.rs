//! The admin API's requests and responses, shared by the server, its peers and the command line.
//!
//! Responses tolerate unknown fields, so that proxies of different releases can be peers. A new
//! field needs a default for as long as a release without it can be a peer; see [`release`].

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod cancel_list;
pub(crate) mod cancel_steps;
pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod consumption;
pub(crate) mod copies;
pub(crate) mod expired;
pub(crate) mod journal;
pub(crate) mod messages;
pub(crate) mod names;
pub(crate) mod overrides;
pub(crate) mod peers;
pub(crate) mod problem;
pub(crate) mod recall;
pub(crate) mod release;
pub(crate) mod rows;
pub(crate) mod search;
pub(crate) mod selection;
pub(crate) mod series;
pub(crate) mod status;
pub(crate) mod transactions;
pub(crate) mod transfer;
pub(crate) mod undo;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::problem::{Problem, Restart};

pub(crate) mod path {
    pub(crate) const LIVE: &str = "/live";
    pub(crate) const LATE: &str = "/late";
    pub(crate) const STATS: &str = "/api/v1/stats";
    pub(crate) const TIMERS: &str = "/api/v1/timers";
    pub(crate) const TIMER: &str = "/api/v1/timers/{id}";
    pub(crate) const RESCHEDULE_TIMERS: &str = "/api/v1/timers/reschedule";
    pub(crate) const RESCHEDULE_TIMER: &str = "/api/v1/timers/{id}/reschedule";
    pub(crate) const BULK_CANCEL: &str = "/api/v1/timers/cancel";
    pub(crate) const SEARCH: &str = "/api/v1/search";
    pub(crate) const SELECTION: &str = "/api/v1/selection";
    pub(crate) const RESCHEDULE_SELECTION: &str = "/api/v1/selection/reschedule";
    pub(crate) const RECALL: &str = "/api/v1/recall";
    pub(crate) const CANCEL_STEPS: &str = "/api/v1/cancels";
    pub(crate) const COPIES: &str = "/api/v1/copies";
    pub(crate) const CONSUMPTION: &str = "/api/v1/consumption";
    pub(crate) const TRANSACTIONS: &str = "/api/v1/transactions";
    pub(crate) const NAMES: &str = "/api/v1/names";
    pub(crate) const EXPORT: &str = "/api/v1/export";
    pub(crate) const GROUP_EXPORT: &str = "/api/v1/export/group";
    pub(crate) const IMPORT: &str = "/api/v1/import";
    pub(crate) const IMPORT_ROWS: &str = "/api/v1/import/rows";
    pub(crate) const IMPORT_CANCELS: &str = "/api/v1/import/cancels";
    pub(crate) const IMPORT_FILE: &str = "/api/v1/import/file";
    pub(crate) const IMPORT_CHECK: &str = "/api/v1/import/check";
    pub(crate) const IMPORT_ENDINGS: &str = "/api/v1/import/endings";
    pub(crate) const UNDO: &str = "/api/v1/undo";
    pub(crate) const EVACUATE: &str = "/api/v1/evacuate";
    pub(crate) const RESERVE_MIGRATION: &str = "/api/v1/migration/reserve";
    pub(crate) const COMPLETE_MIGRATION: &str = "/api/v1/migration/complete";
    pub(crate) const HANDOFF: &str = "/api/v1/handoff";
    pub(crate) const RESOLVE_HANDOFF: &str = "/api/v1/handoff/resolve";
    pub(crate) const JOURNAL: &str = "/api/v1/journal";
    pub(crate) const RETIRE_JOURNAL: &str = "/api/v1/journal/retire";
    pub(crate) const ACKNOWLEDGE_LOSS: &str = "/api/v1/journal/acknowledge";
    pub(crate) const COMPACT_JOURNAL: &str = "/api/v1/journal/compact";
    pub(crate) const DROP_QUEUE: &str = "/api/v1/journal/drop";
    pub(crate) const FORCE_TAKEOVER: &str = "/api/v1/journal/takeover";
    pub(crate) const STATUS: &str = "/api/v1/status";
    pub(crate) const TOPICS: &str = "/api/v1/topics";
    pub(crate) const BROKERS: &str = "/api/v1/brokers";
    pub(crate) const FORECAST: &str = "/api/v1/forecast";
    pub(crate) const PARKED: &str = "/api/v1/parked";
    pub(crate) const REDRIVE: &str = "/api/v1/parked/redrive";
    pub(crate) const EXPIRED: &str = "/api/v1/expired";
    pub(crate) const DELIVER_EXPIRED: &str = "/api/v1/expired/deliver";
    pub(crate) const PAUSES: &str = "/api/v1/pauses";
    pub(crate) const SERIES_PAUSES: &str = "/api/v1/series/pauses";
    pub(crate) const RATES: &str = "/api/v1/rates";
    pub(crate) const QUOTAS: &str = "/api/v1/quotas";
    pub(crate) const REDIRECTS: &str = "/api/v1/redirects";
    pub(crate) const OVERRIDES: &str = "/api/v1/overrides";
    pub(crate) const PEERS: &str = "/api/v1/peers";
    pub(crate) const INTRODUCTION: &str = "/api/v1/peers/introduction";
    pub(crate) const OBSERVED: &str = "/api/v1/observed";
    pub(crate) const CHANGES: &str = "/api/v1/changes";
    pub(crate) const ACTIVITY: &str = "/api/v1/activity";
    pub(crate) const ACCESS: &str = "/api/v1/access";
    pub(crate) const CONFIG: &str = "/api/v1/config";
    pub(crate) const OPENAPI: &str = "/api/v1/openapi.json";

    /// The path of the message with this id, unique key or recall handle.
    pub(crate) fn of_message(name: &str) -> String {
        let name: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
        format!("{TIMERS}/{}", name.replace('+', "%20"))
    }
}

pub(crate) mod header {
    /// Marks a forwarded request, which is not forwarded again.
    pub(crate) const PEER: &str = "x-timer-proxy-peer";
    /// The value of [`PEER`]. A request with another value is refused.
    pub(crate) const PEER_VERSION: &str = "2";
    /// Shows that a forwarded request comes from a proxy of the group, so its actors are trusted.
    pub(crate) const PEER_PROOF: &str = "x-timer-proxy-peer-proof";
    /// The [`crate::domain::actor::Actor`] of a forwarded change.
    pub(crate) const ACTOR: &str = "x-timer-proxy-actor";
    /// The same in each attempt of a forwarded preview.
    pub(crate) const REQUEST: &str = "x-timer-proxy-request";
    /// A forwarded pause must not shorten the one in force. Without it, it replaces that one.
    pub(crate) const KEEP_LONGER: &str = "x-timer-proxy-keep-longer";
    /// The id of the responding process, or of the one that has forwarded a request.
    pub(crate) const PROCESS: &str = "x-timer-proxy-process";
    /// The release of the responding proxy. Release 0.6.0 has it only in [`super::path::STATS`].
    pub(crate) const RELEASE: &str = "x-timer-proxy-release";
    /// The store id of the responding proxy, or of the source of an import.
    pub(crate) const STORE: &str = "x-timer-proxy-store";
    /// In the response to `/live`: hashes of the broker addresses that the name servers list.
    pub(crate) const BROKERS: &str = "x-timer-proxy-brokers";
    /// Names the generated token that the responding proxy requires.
    pub(crate) const TOKEN_ID: &str = "x-timer-proxy-token-id";
    /// Sent by the console. A page of another site cannot add a header without a CORS preflight.
    pub(crate) const CONSOLE: &str = "x-timer-proxy-console";
    /// Sent by the command line.
    pub(crate) const CLI: &str = "x-timer-proxy-cli";
    /// The responding proxy's [`super::journal::JournalScope`], as JSON.
    pub(crate) const JOURNAL: &str = "x-timer-proxy-journal";
    /// The store id of a handoff's intended target.
    pub(crate) const TARGET: &str = "x-timer-proxy-target";
    /// The sequence number of a handoff.
    pub(crate) const HANDOFF: &str = "x-timer-proxy-handoff";
    /// The [`super::recall::RecallStep`] of a forwarded recall.
    pub(crate) const RECALL_STEP: &str = "x-timer-proxy-recall-step";
    /// Marks a handoff whose source passes its cancel records on afterwards. Others are refused.
    pub(crate) const CANCELS: &str = "x-timer-proxy-cancels";
    /// The cursor of the next page of an export.
    pub(crate) const NEXT: &str = "x-timer-proxy-next";
    /// Set on the first export page that omits messages, and on all later pages.
    pub(crate) const PARTIAL: &str = "x-timer-proxy-partial";
    /// On the empty last page of an export whose topic may be mistyped.
    pub(crate) const WARNING: &str = "x-timer-proxy-warning";
    /// Set on the empty pages of a group's export that waits to begin.
    pub(crate) const WAITING: &str = "x-timer-proxy-waiting";
    /// On a page of a proxy's own export. It changes when messages leave for another proxy.
    pub(crate) const OWNERSHIP: &str = "x-timer-proxy-ownership";
    /// Tells release 0.6.0 that an import reads `headerBase64`.
    pub(crate) const EXACT_HEADERS: &str = "x-timer-proxy-exact-headers";
    /// Tells release 0.6.0 that this proxy has [`super::path::CANCEL_STEPS`].
    pub(crate) const CANCEL_ROUNDS: &str = "x-timer-proxy-cancel-rounds";
    /// The peers whose messages an export or a bulk cancel does not include.
    pub(crate) const EXCLUDES: &str = "x-timer-proxy-excludes";
    /// How many lines of a bulk cancel name a series that is now ended.
    pub(crate) const ENDED_SERIES: &str = "x-timer-proxy-ended-series";
}

/// A response that can be combined with those of other proxies.
pub(crate) trait Merge: DeserializeOwned {
    fn merge(&mut self, other: Self);

    /// Records which proxy the response came from.
    fn label(&mut self, _proxy: &str) {}
}

/// The combined response of all proxies.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Merged<T> {
    #[serde(flatten)]
    pub(crate) body: T,
    /// Peers that did not respond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unanswered: Vec<String>,
    /// Errors from proxies, each with the proxy's address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) problems: Vec<String>,
    /// Set if one of the problems rules out a repeat of the confirm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restart: Option<Restart>,
}

impl<T> Merged<T> {
    pub(crate) fn complete(body: T) -> Self {
        Self { body, unanswered: Vec::new(), problems: Vec::new(), restart: None }
    }

    /// `prefix` says where the problem has occurred.
    pub(crate) fn add_problem(&mut self, prefix: &str, problem: &Problem) {
        self.problems.push(format!("{prefix}{problem}"));
        self.restart = self.restart.or(problem.restart);
    }

    /// Returns the body, or an error that lists the proxies and journals that gave no result.
    pub(crate) fn into_complete(self) -> anyhow::Result<T> {
        if !self.is_partial() {
            return Ok(self.body);
        }
        let silent = self.unanswered.iter().map(|peer| format!("no response from {peer}"));
        anyhow::bail!(silent.chain(self.problems).collect::<Vec<_>>().join("; "))
    }

    pub(crate) fn is_partial(&self) -> bool {
        !self.unanswered.is_empty() || !self.problems.is_empty()
    }

    /// Adds the proxies that gave no result in another exchange of the same request, and returns
    /// its body.
    pub(crate) fn add_missing<U>(&mut self, other: Merged<U>) -> U {
        let add = |all: &mut Vec<String>, more: Vec<String>| {
            all.extend(more);
            all.sort_unstable();
            all.dedup();
        };
        add(&mut self.unanswered, other.unanswered);
        add(&mut self.problems, other.problems);
        self.restart = self.restart.or(other.restart);
        other.body
    }
}

/// The query of a route that has no parameters.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoQuery {}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Combines two optional values; a missing one is ignored.
fn combine<T>(own: &mut Option<T>, other: Option<T>, both: impl FnMut(T, T) -> T) {
    *own = own.take().into_iter().chain(other).reduce(both);
}
