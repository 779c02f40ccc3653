//! Two header fields of a single named send: the request limits what it may replace, and the
//! response reports what it has done. Only the `send` command uses them. Does no I/O.

use serde::{Deserialize, Serialize};

use crate::api::names::TopicAndName;
use crate::clock::EpochMs;
use crate::remoting::header::Header;

const REQUEST_FIELD: &str = "timerProxyReplaces";
const RESPONSE_FIELD: &str = "timerProxyReport";

/// What a send may replace. A request that states it gets a [`NameReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Replaceable {
    Anything,
    /// A message that does not repeat.
    Single,
    Nothing,
}

impl Replaceable {
    pub(crate) fn of(request: &Header) -> Option<Self> {
        let value = request.ext.get(REQUEST_FIELD)?;
        let all = [Self::Anything, Self::Single, Self::Nothing];
        all.into_iter().find(|it| it.as_str().as_bytes() == &value[..])
    }

    pub(crate) fn add_to(self, request: &mut Header) {
        request.ext.set(REQUEST_FIELD.into(), self.as_str().into());
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Anything => "anything",
            Self::Single => "single",
            Self::Nothing => "nothing",
        }
    }
}

/// What a send has done with its name. It has no contents of other messages, because the sender
/// may lack the permission to read them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameReport {
    pub(crate) of: TopicAndName,
    /// Set if the send has changed nothing, because it would have exceeded this limit.
    pub(crate) blocked_by: Option<Replaceable>,
    pub(crate) had_message: bool,
    pub(crate) had_series: bool,
    /// The due time of the stored message. A series may have inherited it.
    pub(crate) due_ms: Option<EpochMs>,
    /// A pause or a skip of the name covers the new series' first occurrence.
    pub(crate) is_paused: bool,
    pub(crate) withdrawn: Vec<ReportedMessage>,
}

/// A message that the send has replaced or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReportedMessage {
    pub(crate) id: String,
    pub(crate) due_ms: EpochMs,
    pub(crate) is_series: bool,
    /// A broker may have it.
    pub(crate) may_arrive: bool,
    /// The parts in which the new series differs from this one, if they could be compared.
    pub(crate) differences: Option<Vec<String>>,
}

impl NameReport {
    pub(crate) fn of(response: &Header) -> Option<Self> {
        serde_json::from_slice(response.ext.get(RESPONSE_FIELD)?).ok()
    }

    pub(crate) fn add_to(&self, response: &mut Header) {
        if let Ok(json) = serde_json::to_vec(self) {
            response.ext.set(RESPONSE_FIELD.into(), json.into());
        }
    }
}
