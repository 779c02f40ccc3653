//! Asks a peer about a transaction whose commit may be a repetition.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::Merge;

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct TransactionQuery {
    pub(crate) topic: String,
    /// The marks that a check-back searches for, separated by spaces; at most 8.
    #[param(pattern = "^[^ ]+( [^ ]+){0,7}$")]
    pub(crate) marks: String,
    /// The hash of its unique key.
    pub(crate) key_hash: u64,
    /// When the producer created the half message.
    pub(crate) born_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct TransactionFound {
    /// Whether the proxy holds its message, or has held it.
    pub(crate) held: bool,
}

impl Merge for TransactionFound {
    fn merge(&mut self, other: Self) {
        self.held |= other.held;
    }
}
