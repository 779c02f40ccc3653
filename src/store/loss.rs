//! Describes data that a scan could not read. A result with a loss is never complete.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;

use crate::clock::EpochMs;
use crate::config::times::stamp;

/// A response names at most this many losses.
const MAX_REPORTED_LOSSES: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossKind {
    /// A record, or a part of a slot file, is corrupt or missing.
    Unreadable,
    /// It is unknown which messages of a slot file are pending. The next start may find out.
    UnknownCompletions,
    SetAside,
    /// A part of the log is in no index, so nothing is known about its messages.
    Unindexed,
}

/// Messages that may be pending, and that a scan has left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) kind: LossKind,
    /// The messages are due in this range.
    pub(super) due_ms: Range<EpochMs>,
    pub(super) text: String,
}

impl Loss {
    pub(super) fn of_record(path: &Path, offset: u64, due_ms: EpochMs, cause: &io::Error) -> Self {
        let text = format!(
            "the message due at {} is unreadable, at offset {offset} of {}: {cause}",
            stamp(due_ms),
            path.display()
        );
        Self { kind: LossKind::Unreadable, due_ms: due_ms..due_ms.saturating_add(1), text }
    }

    pub(super) fn of_slot(
        kind: LossKind,
        due_ms: Range<EpochMs>,
        cause: impl fmt::Display,
    ) -> Self {
        let text = format!(
            "messages due from {} to {} are left out: {cause}",
            stamp(due_ms.start),
            stamp(due_ms.end)
        );
        Self { kind, due_ms, text }
    }

    pub(super) fn of_log(path: &Path, cause: &str) -> Self {
        let text = format!("messages in {} may be left out: {cause}", path.display());
        Self { kind: LossKind::Unindexed, due_ms: EpochMs::MIN..EpochMs::MAX, text }
    }

    pub(super) fn overlaps(&self, due_ms: &Range<EpochMs>) -> bool {
        self.due_ms.start < due_ms.end && due_ms.start < self.due_ms.end
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The distinct losses of one or more pages, for an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LossReport {
    named: BTreeSet<String>,
    has_more: bool,
}

impl LossReport {
    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let more = self.has_more.then(|| "more messages are unreadable: run verify".to_owned());
        self.named.iter().cloned().chain(more).collect()
    }
}

impl<T: fmt::Display> Extend<T> for LossReport {
    fn extend<I: IntoIterator<Item = T>>(&mut self, losses: I) {
        for loss in losses.into_iter().map(|loss| loss.to_string()) {
            if self.named.len() < MAX_REPORTED_LOSSES {
                self.named.insert(loss);
            } else {
                self.has_more |= !self.named.contains(&loss);
            }
        }
    }
}

impl fmt::Display for LossReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines().join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_names_each_loss_once_up_to_its_limit() {
        let mut report = LossReport::default();
        report.extend((0..MAX_REPORTED_LOSSES).chain(0..3));
        assert_eq!(report.lines().len(), MAX_REPORTED_LOSSES);
        report.extend([MAX_REPORTED_LOSSES]);
        assert_eq!(
            report.lines()[MAX_REPORTED_LOSSES..],
            ["more messages are unreadable: run verify"]
        );
    }
}
