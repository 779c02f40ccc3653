//! Export, import, evacuation and migration.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Merge;

/// For how long every floor is certain to be found. A floor is kept for an hour; the rest allows
/// for clocks and a running import.
pub(crate) const MAX_JUDGED_AGE_MS: i64 = 55 * 60_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExportQuery {
    /// The `x-timer-proxy-next` header of the previous page.
    pub(crate) after: Option<String>,
    /// Messages per page: 1 to 10000, default 5000.
    #[param(minimum = 1, maximum = 10000, default = 5000)]
    pub(crate) limit: Option<usize>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct ImportQuery {
    /// Also import messages that were transferred earlier, or whose cancel records are missing, and
    /// ignore peers that give no result. Use only if the messages are known to be lost.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) again: Option<bool>,
    /// Import although a peer gives no result. Messages that it has cancelled are restored.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) ignore_peers: Option<bool>,
    /// Also bring back a named message whose successors an operator has cancelled. `again` then
    /// also covers cancels that are over 55 minutes old, and does not ignore peers.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) restore_replaced: Option<bool>,
}

/// Why messages were saved to a file instead of being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SavedKind {
    Expired,
    SetAside,
    UndecidedCommits,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct SavedFileQuery {
    #[param(inline)]
    pub(crate) kind: SavedKind,
    /// The file's name at the stopping proxy.
    pub(crate) name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct SavedFile {
    pub(crate) kind: SavedKind,
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct EvacuateQuery {
    /// The target's admin address, `HOST:PORT`.
    pub(crate) to: String,
    /// The `next` value of the previous page.
    pub(crate) after: Option<String>,
    /// Messages per page: 1 to 10000, default 5000.
    #[param(minimum = 1, maximum = 10000, default = 5000)]
    pub(crate) limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ResolveQuery {
    #[param(inline)]
    pub(crate) owner: Owner,
}

/// Which proxy owns the messages of a handoff whose target is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Owner {
    /// This proxy delivers the messages, even if the target has delivered or cancelled them.
    Source,
    /// This proxy drops the messages; they are lost unless the target has them.
    Target,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ImportOutcome {
    /// Held now, under this id.
    Held(String),
    /// Imported before; with its id if it is still held.
    Known(Option<String>),
    Refused(String),
    /// The disk or a peer has not confirmed it, or another import of it is running. Repeating the
    /// import is safe.
    Undecided,
}

impl ImportOutcome {
    /// Combines what two proxies know about a message. A completion settles it, whatever the other
    /// proxy says. A proxy that rejects it only cannot account for it.
    pub(crate) fn most_certain(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        first.into_iter().chain(second).min_by_key(|outcome| match outcome {
            Self::Known(None) => 0,
            Self::Known(Some(_)) | Self::Held(_) => 1,
            Self::Undecided => 2,
            Self::Refused(_) => 3,
        })
    }
}

/// One line of an import's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImportResult {
    /// The id in the request's line, or `line-N` if that could not be read.
    pub(crate) id: String,
    pub(crate) outcome: ImportOutcome,
    /// Why it is skipped or undecided, or what else its import has changed. The text form has it
    /// unless the line is skipped.
    pub(crate) reason: Option<String>,
}

impl ImportResult {
    pub(crate) fn parse_all(body: &[u8]) -> Vec<Self> {
        let parse = |line: &str| {
            let mut fields = line.splitn(3, ' ');
            let (word, id) = (fields.next(), fields.next().unwrap_or_default().to_owned());
            let rest = fields.next();
            let (new, remark) = match rest.and_then(|it| it.split_once(' ')) {
                Some((new, remark)) => (Some(new), Some(remark)),
                None => (rest, None),
            };
            let (outcome, reason) = match (word, new.map(str::to_owned)) {
                (Some("held"), Some(new)) => (ImportOutcome::Held(new), remark),
                (Some("known"), new) => (ImportOutcome::Known(new), remark),
                (Some("refused"), _) => {
                    (ImportOutcome::Refused(rest.unwrap_or_default().to_owned()), None)
                }
                _ => (ImportOutcome::Undecided, rest),
            };
            Self { id, outcome, reason: reason.map(str::to_owned) }
        };
        String::from_utf8_lossy(body).lines().map(parse).collect()
    }
}

impl fmt::Display for ImportResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = &self.id;
        let mut remark = self.reason.as_ref();
        match &self.outcome {
            ImportOutcome::Held(new) => write!(f, "held {id} {new}")?,
            ImportOutcome::Known(Some(new)) => write!(f, "known {id} {new}")?,
            ImportOutcome::Known(None) => return writeln!(f, "known {id}"),
            ImportOutcome::Refused(cause) => {
                write!(f, "refused {id}")?;
                remark = Some(cause);
            }
            ImportOutcome::Undecided => write!(f, "undecided {id}")?,
        }
        match remark {
            Some(remark) => writeln!(f, " {}", remark.replace(char::is_control, " ")),
            None => writeln!(f),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ImportStatus {
    /// Held by this request.
    Imported,
    /// An earlier import of it is still pending.
    Held,
    Skipped,
    Rejected,
    /// Repeating the line is safe.
    Undecided,
}

/// What became of one line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ImportedLine {
    pub(crate) status: ImportStatus,
    /// The id of the pending message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

impl ImportedLine {
    pub(crate) fn skipped(reason: impl fmt::Display) -> Self {
        Self { status: ImportStatus::Skipped, id: None, reason: Some(reason.to_string()) }
    }

    pub(crate) fn rejected(reason: impl fmt::Display) -> Self {
        Self { status: ImportStatus::Rejected, id: None, reason: Some(reason.to_string()) }
    }

    pub(crate) fn undecided(reason: impl fmt::Display) -> Self {
        Self { status: ImportStatus::Undecided, id: None, reason: Some(reason.to_string()) }
    }
}

impl From<ImportResult> for ImportedLine {
    fn from(result: ImportResult) -> Self {
        const COMPLETED: &str =
            "it was imported before, and has been delivered, cancelled or replaced";
        let (status, id) = match result.outcome {
            ImportOutcome::Held(id) => (ImportStatus::Imported, Some(id)),
            ImportOutcome::Known(Some(id)) => (ImportStatus::Held, Some(id)),
            ImportOutcome::Undecided => (ImportStatus::Undecided, None),
            ImportOutcome::Known(None) => {
                return Self::skipped(result.reason.as_deref().unwrap_or(COMPLETED));
            }
            ImportOutcome::Refused(cause) => return Self::rejected(cause),
        };
        Self { status, id, reason: result.reason }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ImportedLines {
    /// One for each line that is not blank, in order.
    pub(crate) lines: Vec<ImportedLine>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// Asks a peer what it knows about the messages of an import.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct ImportCheck {
    pub(crate) again: bool,
    pub(crate) messages: Vec<CheckedMessage>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CheckedMessage {
    pub(crate) topic: String,
    pub(crate) due_ms: i64,
    /// The hash in its cancel records.
    pub(crate) key_hash: u64,
    /// Whether a former owner has imported it from a cancel backup.
    pub(crate) is_restored: bool,
    /// The marks of the proxies that have held it, oldest first.
    pub(crate) origins: Vec<String>,
    /// It is a row or a restored message, so only an earlier import can have held it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_derived: bool,
    /// For a row that brings its own unique key: the hash of that key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) given_key_hash: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ImportChecked {
    /// For each message, the outcome of an import at that peer. Null if the peer would accept it.
    pub(crate) outcomes: Vec<Option<ImportOutcome>>,
}

impl Merge for ImportChecked {
    fn merge(&mut self, other: Self) {
        for (own, other) in self.outcomes.iter_mut().zip(other.outcomes) {
            *own = ImportOutcome::most_certain(own.take(), other);
        }
    }

    fn label(&mut self, proxy: &str) {
        for outcome in self.outcomes.iter_mut().flatten() {
            if let ImportOutcome::Refused(cause) = outcome {
                *cause = format!("the proxy at {proxy} reports: {cause}");
            }
        }
    }
}

/// One page of an evacuation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Evacuated {
    pub(crate) moved: usize,
    /// Always 0. The `evacuate` command of release 0.6.0 requires it.
    pub(crate) twice: usize,
    /// Each message's id here and at the target.
    pub(crate) ids: Vec<[String; 2]>,
    /// Messages that the target rejected. They stay here. The last page also has an entry with an
    /// empty id for everything that could not be read.
    pub(crate) refused: Vec<Refused>,
    pub(crate) next: Option<String>,
    /// Messages that are still here.
    pub(crate) pending: u64,
    /// The proxy is shutting down, and will transfer what it accepts until then.
    pub(crate) stopping: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Refused {
    pub(crate) id: String,
    pub(crate) why: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HandoffStatus {
    /// Messages that the target may or may not have. This proxy does not deliver them.
    pub(crate) in_doubt: usize,
    pub(crate) to: Option<String>,
    pub(crate) since: Option<String>,
    /// Why the last attempt to resolve the handoff failed.
    pub(crate) why: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HandoffResolved {
    pub(crate) moved: usize,
    pub(crate) kept: usize,
    /// False if the target responded after all, so that `owner` was not needed.
    pub(crate) forced: bool,
}

/// Takes messages out of delivery, so that the caller can send them to another cluster.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MigrationRequest {
    /// The cluster's name server, as lookups will show it.
    pub(crate) to: String,
    /// At most 10000. With none, the request only checks that a migration can begin.
    pub(crate) messages: Vec<ExportedMessage>,
}

/// The fields of an export line that identify a message and its state.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ExportedMessage {
    pub(crate) id: String,
    pub(crate) due_ms: i64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct MigrationReserved {
    /// Identifies the reservation in its report.
    pub(crate) reservation: i64,
    /// The messages that the caller may send. The others have changed since their export.
    pub(crate) ids: Vec<String>,
}

/// What became of reserved messages. Those in neither list are in doubt.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MigrationReport {
    pub(crate) reservation: i64,
    /// The messages that a broker has confirmed.
    pub(crate) moved: Vec<String>,
    /// The messages that no broker can have.
    pub(crate) kept: Vec<String>,
}
