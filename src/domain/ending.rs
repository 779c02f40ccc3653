//! How a message has ended.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a message is in the state `cancelled`, if the cause was not a cancel request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EndedAs {
    /// A later message with the same name replaced it.
    Replaced,
    /// It was too late, and is saved in `expired/`.
    Expired,
}

/// What has become of a completed message. If two proxies differ, the later variant is true.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Fate {
    Unknown,
    Cancelled,
    /// A broker may have stored it, or may still do so.
    MayArrive,
    Delivered,
}

/// How a named message has completed. The greatest one is that of the name's last message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameEnding {
    pub(crate) stamp_time: u64,
    pub(crate) fate: Fate,
}
