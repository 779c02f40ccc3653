//! What proxies exchange to decide together which message a recall means.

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
    /// A cancelling send has no due time, or another one.
    Key,
    /// It is due at the recall's time now.
    CurrentDue,
    /// It was sent with the recall's due time.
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

/// What a peer is to do with a recall. Without a step, it decides alone, as earlier releases do.
/// It is sent as [`super::header::RECALL_STEP`], because they reject unknown fields.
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
