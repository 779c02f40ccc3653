//! The cursor of an export: `{due}.{lsn}.{end of the range}.{start}.{export id}.{state}`.
//!
//! A list's cursor has only the first two parts. It begins an export at that place.

use std::fmt;

use crate::api::messages::parse_cursor;
use crate::clock::EpochMs;
use crate::store::{ExportId, Lsn, Place, RunningExport};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExportState {
    Intact,
    /// A page has left something out.
    Partial,
    /// All pages of a partial export have been sent. A request with this cursor fails, so that no
    /// client can mistake the export for a complete one.
    Failed,
}

impl ExportState {
    const ALL: [Self; 3] = [Self::Intact, Self::Partial, Self::Failed];

    fn name(self) -> &'static str {
        match self {
            Self::Intact => "intact",
            Self::Partial => "partial",
            Self::Failed => "failed",
        }
    }
}

/// What a cursor carries from page to page, besides its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ExportProgress {
    pub(super) export: RunningExport,
    /// The end of the due time range, which may have been given relative to the first request.
    pub(super) end_ms: EpochMs,
    pub(super) state: ExportState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExportCursor {
    pub(super) after: Place,
    pub(super) progress: Option<ExportProgress>,
}

impl ExportCursor {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some((due_ms, lsn)) = parse_cursor(text) {
            return Some(Self { after: (due_ms, Lsn(lsn)), progress: None });
        }
        let parts: Vec<_> = text.splitn(6, '.').collect();
        let [due_ms, lsn, end_ms, start, id, state] = parts[..] else { return None };
        let progress = ExportProgress {
            export: RunningExport {
                id: ExportId(id.parse().ok()?),
                start: Lsn(start.parse().ok()?),
            },
            end_ms: end_ms.parse().ok()?,
            state: ExportState::ALL.into_iter().find(|it| it.name() == state)?,
        };
        let after = (due_ms.parse().ok()?, Lsn(lsn.parse().ok()?));
        Some(Self { after, progress: Some(progress) })
    }

    /// Whether the first request has fixed the range of due times.
    pub(crate) fn has_range(&self) -> bool {
        self.progress.is_some()
    }
}

impl fmt::Display for ExportCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.after.0, self.after.1.0)?;
        let Some(ExportProgress { export, end_ms, state }) = self.progress else { return Ok(()) };
        write!(f, ".{end_ms}.{}.{}.{}", export.start.0, export.id.0, state.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_round_trip_and_others_are_rejected() {
        for text in ["-5.7", "5.7.9.64.3.intact", "5.7.-9.64.3.partial", "5.7.9.64.3.failed"] {
            assert_eq!(ExportCursor::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "5", "5.7.9", "5.7.9.64.3", "5.7.9.64.3.x", "5.7.9.-1.3.intact"] {
            assert_eq!(ExportCursor::parse(text), None, "{text}");
        }
    }
}
