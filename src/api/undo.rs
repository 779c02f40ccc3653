//! The undo of a bulk cancel, and the evidence that proxies exchange for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use xxhash_rust::xxh3::xxh3_64;

use super::Merge;
use super::status::merge_by;
use super::transfer::{ImportStatus, ImportedLine};

pub(crate) const MAX_LISTED_CANCELS: usize = 100;
/// The limit for one [`EndingsRequest`].
pub(crate) const MAX_ENDINGS: usize = 2_000;
const MAX_REASONS: usize = 20;

/// Identifies the backup files of one bulk cancel at all proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackupId(pub(crate) u64);

impl BackupId {
    /// Requires all 16 digits, so that a truncated id is an error.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::from_hex(text).filter(|_| text.len() == 16)
    }

    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The id of a cancel's backup files, unless it saves none. Every proxy gets the same token, in every
/// step and in a repeated confirm.
pub(crate) fn backup_id(token: &str, no_backup: Option<bool>) -> Option<BackupId> {
    (no_backup != Some(true)).then(|| BackupId(xxh3_64(token.as_bytes())))
}

/// The id in the name of a saved file, `cancelled/{time}-{id}-{step}.jsonl`.
pub(crate) fn backup_id_of(file: &str) -> Option<&str> {
    let id = file.split_once(".jsonl")?.0.rsplit('-').nth(1)?;
    BackupId::parse(id).is_some().then_some(id)
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct UndoQuery {
    /// The `undo` value of the cancel's response: 16 hexadecimal digits.
    pub(crate) id: String,
    /// Each proxy restores one file in a step. Count up from 0 while `more` is true.
    pub(crate) step: Option<usize>,
    /// Also restore messages whose cancel by their application would no longer be known.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) again: Option<bool>,
    /// Restore although a peer gives no result. Messages that it has cancelled are restored.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) ignore_peers: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct SavedCancels {
    /// The latest 100, newest first.
    pub(crate) cancels: Vec<SavedCancel>,
}

/// A bulk cancel that has a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct SavedCancel {
    pub(crate) id: String,
    /// When its first file was written.
    pub(crate) at: String,
    /// Null if the file cannot be read.
    pub(crate) topic: Option<String>,
    pub(crate) files: u64,
}

impl SavedCancels {
    fn keep_latest(&mut self) {
        self.cancels.sort_by(|a, b| b.at.cmp(&a.at));
        self.cancels.truncate(MAX_LISTED_CANCELS);
    }
}

impl Merge for SavedCancel {
    fn merge(&mut self, other: Self) {
        if other.at < self.at {
            self.at = other.at;
        }
        self.topic = self.topic.take().or(other.topic);
        self.files = self.files.saturating_add(other.files);
    }
}

impl Merge for SavedCancels {
    fn merge(&mut self, other: Self) {
        merge_by(&mut self.cancels, other.cancels, |it| it.id.clone());
        self.keep_latest();
    }
}

/// What an undo has done with the messages of the files that it has read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Undone {
    pub(crate) files: u64,
    pub(crate) restored: u64,
    /// Never cancelled, or restored before.
    pub(crate) held: u64,
    pub(crate) skipped: u64,
    pub(crate) rejected: u64,
    /// Repeat the step for these.
    pub(crate) undecided: u64,
    /// How many messages were skipped or rejected for each reason. At most 20 reasons.
    pub(crate) reasons: BTreeMap<String, u64>,
    /// Whether a proxy has a file for the next step.
    pub(crate) more: bool,
}

impl Undone {
    pub(crate) fn add(&mut self, line: ImportedLine) {
        let (count, word) = match line.status {
            ImportStatus::Imported => (&mut self.restored, "restored"),
            ImportStatus::Held => (&mut self.held, "held"),
            ImportStatus::Skipped => (&mut self.skipped, "skipped"),
            ImportStatus::Rejected => (&mut self.rejected, "rejected"),
            ImportStatus::Undecided => (&mut self.undecided, "undecided"),
        };
        *count += 1;
        if let Some(reason) = line.reason {
            self.add_reason(format!("{word}: {reason}"), 1);
        }
    }

    fn add_reason(&mut self, reason: String, count: u64) {
        if self.reasons.len() < MAX_REASONS || self.reasons.contains_key(&reason) {
            let sum = self.reasons.entry(reason).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    pub(crate) fn messages(&self) -> u64 {
        let counts = [self.restored, self.held, self.skipped, self.rejected, self.undecided];
        counts.into_iter().fold(0, u64::saturating_add)
    }
}

impl Merge for Undone {
    fn merge(&mut self, other: Self) {
        self.files = self.files.saturating_add(other.files);
        self.restored = self.restored.saturating_add(other.restored);
        self.held = self.held.saturating_add(other.held);
        self.skipped = self.skipped.saturating_add(other.skipped);
        self.rejected = self.rejected.saturating_add(other.rejected);
        self.undecided = self.undecided.saturating_add(other.undecided);
        self.more |= other.more;
        for (reason, count) in other.reasons {
            self.add_reason(reason, count);
        }
    }
}

/// Asks a peer how messages, and the later messages of their names, have ended.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct EndingsRequest {
    pub(crate) messages: Vec<SavedMessage>,
}

/// A message of a backup.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SavedMessage {
    pub(crate) topic: String,
    pub(crate) name: Option<String>,
    /// The marks of the proxies that have held it, oldest first.
    pub(crate) origins: Vec<String>,
    /// With the id of an origin, the key of its cancel record.
    pub(crate) key_hash: u64,
    pub(crate) accepted_ms: i64,
    /// 0 if it has no name.
    pub(crate) stamp_time: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct EndingsResponse {
    /// One for each message of the request.
    pub(crate) endings: Vec<Endings>,
}

/// What has become of a message, and of the later messages of its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Endings {
    pub(crate) is_pending: bool,
    /// Whether a request is changing it, or its state is unknown.
    pub(crate) is_changing: bool,
    /// Whether it has a cancel record. One from a journal may not say that it was a replace.
    pub(crate) has_cancel_record: bool,
    /// Whether its cancel record or its history entry says that it was replaced.
    pub(crate) is_replaced: bool,
    /// Whether one of them was delivered, has expired or was cancelled by an application.
    pub(crate) is_final: bool,
    /// Whether damage may hide such an ending.
    pub(crate) has_gap: bool,
    pub(crate) operator_cancels: BTreeSet<OperatorCancel>,
    /// The stamp times of the floors that cancelled messages have left.
    pub(crate) cancelled_floors: BTreeSet<u64>,
    /// Those of them that the history attributes to an operator.
    pub(crate) operator_floors: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OperatorCancel {
    /// Identifies the message among those of its name.
    pub(crate) accepted_ms: i64,
    pub(crate) at_ms: i64,
    /// Whether a broker may have had the message already.
    pub(crate) may_arrive: bool,
}

impl Merge for Endings {
    fn merge(&mut self, other: Self) {
        self.is_pending |= other.is_pending;
        self.is_changing |= other.is_changing;
        self.has_cancel_record |= other.has_cancel_record;
        self.is_replaced |= other.is_replaced;
        self.is_final |= other.is_final;
        self.has_gap |= other.has_gap;
        self.operator_cancels.extend(other.operator_cancels);
        self.cancelled_floors.extend(other.cancelled_floors);
        self.operator_floors.extend(other.operator_floors);
    }
}

impl Merge for EndingsResponse {
    fn merge(&mut self, other: Self) {
        for (own, other) in self.endings.iter_mut().zip(other.endings) {
            own.merge(other);
        }
    }
}
