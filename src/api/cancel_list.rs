//! The parameters of a bulk cancel.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct CancelListQuery {
    /// Required for keys. It does not restrict ids.
    pub(crate) topic: Option<String>,
    /// By default each line is one name, and a list that seems to have another format is an error.
    #[param(inline)]
    pub(crate) format: Option<ListFormat>,
    /// The column with the names: its number, from 1, or its heading. Implies the format `csv`.
    pub(crate) column: Option<String>,
    /// Append `ended-series` and the series' name to each line that has ended a series.
    pub(crate) details: Option<bool>,
}

/// One name per line, or cells that are separated by commas, semicolons or tabs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ListFormat {
    Lines,
    Csv,
    Semicolon,
    Tsv,
}

impl CancelListQuery {
    /// `None` unless the list has cells.
    pub(crate) fn delimiter(&self) -> Option<u8> {
        match self.format.or(self.column.as_ref().map(|_| ListFormat::Csv))? {
            ListFormat::Lines => None,
            ListFormat::Csv => Some(b','),
            ListFormat::Semicolon => Some(b';'),
            ListFormat::Tsv => Some(b'\t'),
        }
    }
}
