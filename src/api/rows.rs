//! The import of rows: timers from the dump of another system.

use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

/// The number of lines in one request.
pub(crate) const MAX_ROWS: usize = 10_000;
/// What happens this long before the time of a dump still wins over its rows. A time that is too late
/// would hide a cancel, and one that is too early does no harm.
pub(crate) const DUMP_MARGIN_MS: i64 = 1_000;
/// Why a named row that is older than [`super::transfer::MAX_JUDGED_AGE_MS`] is rejected.
pub(crate) const DUMP_TOO_OLD: &str = "the dump is over 55 minutes old, so a later cancel of a name \
    may no longer be known; take a new dump, or repeat with --again to import it anyway";

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct RowsQuery {
    /// Only validate the rows. A valid one gets the status `imported`, without an id.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) dry_run: Option<bool>,
    /// Also import rows whose cancel or delivery would no longer be known, and ignore peers that
    /// give no result.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) again: Option<bool>,
    /// Import although a peer gives no result. What only that peer knows about a name is ignored.
    #[param(value_type = Option<String>, pattern = "^(true|false)$", example = "true")]
    pub(crate) ignore_peers: Option<bool>,
}
