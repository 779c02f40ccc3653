//! The order of the sends of one name.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Orders the sends of one name. A send withdraws the messages with lower stamps.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
pub(crate) struct Stamp {
    /// Microseconds since 1970, increased if necessary to exceed all known stamps of the name.
    pub(crate) time: u64,
    /// The store id of the proxy that has issued it. For an imported row, a hash of the row.
    pub(crate) store: u64,
}
