//! The types that proxies exchange to agree on the target of a recall.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::copies::SendIdentity;

/// How well a message fits a recall that has its unique key. Later values take precedence.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    ToSchema,
)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Fit {
    /// The handle is not for this message, which can still be a copy.
    #[default]
    Other,
    /// The handle may be for this message, whose original due time is unknown.
    Unknown,
    /// Only the key matches: the cancelling send has no due time, or a different one.
    Key,
    /// The message's current due time matches the recall.
    CurrentDue,
    /// The message's original due time matches the recall.
    OriginalDue,
}

/// Among messages that fit equally well, earlier values take precedence.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    ToSchema,
)]
#[serde(rename_all = "camelCase")]
pub(crate) enum CandidateState {
    #[default]
    Pending,
    /// Delivered, or possibly delivered.
    Late,
    Transferred,
    Cancelled,
}

/// A message that has the unique key of a recall.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecallCandidate {
    pub(crate) fit: Fit,
    pub(crate) state: CandidateState,
    pub(crate) send: SendIdentity,
}

/// The step of a recall that a peer must execute. Without one, the peer executes the whole recall.
/// Sent in [`super::header::RECALL_STEP`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum RecallStep {
    /// Report the candidates and change nothing.
    Select,
    /// Cancel this message and its copies.
    Cancel(Box<RecallCandidate>),
}

impl RecallStep {
    pub(crate) fn encode(&self) -> serde_json::Result<String> {
        Ok(STANDARD.encode(serde_json::to_vec(self)?))
    }

    pub(crate) fn decode(header: &[u8]) -> Option<Self> {
        serde_json::from_slice(&STANDARD.decode(header).ok()?).ok()
    }
}
