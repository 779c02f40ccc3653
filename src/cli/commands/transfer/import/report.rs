//! Accounts for every row of a dump.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::api::transfer::{ImportStatus, ImportedLine};
use crate::cli::text::escaped;
use crate::util::text::plural;

const MAX_REASONS_SHOWN: usize = 10;
pub(super) const UNCONFIRMED: &str = "the disk or a peer has not confirmed it";

#[derive(Debug, Default)]
pub(super) struct Report {
    total: usize,
    is_dry_run: bool,
    counts: BTreeMap<ImportStatus, usize>,
    /// The number of rows with each status and reason.
    reasons: BTreeMap<String, usize>,
    warnings: BTreeSet<String>,
}

impl Report {
    pub(super) fn new(total: usize, is_dry_run: bool) -> Self {
        Self { total, is_dry_run, ..Self::default() }
    }

    /// Counts a row, and lists it unless it is pending and has no remark.
    pub(super) fn add(&mut self, line: usize, name: Option<&str>, result: &ImportedLine) {
        *self.counts.entry(result.status).or_default() += 1;
        let status = match result.status {
            ImportStatus::Imported | ImportStatus::Held if result.reason.is_none() => return,
            ImportStatus::Imported => "imported",
            ImportStatus::Held => "already held",
            ImportStatus::Skipped => "skipped",
            ImportStatus::Rejected => "rejected",
            ImportStatus::Undecided => "undecided",
        };
        let reason =
            escaped(&format!("{status}: {}", result.reason.as_deref().unwrap_or(UNCONFIRMED)));
        match name {
            Some(name) => say!("line {line} {} {reason}", escaped(name)),
            None => say!("line {line} {reason}"),
        }
        *self.reasons.entry(reason).or_default() += 1;
    }

    /// Counts a row whose request has failed. The error explains that once for all its rows.
    pub(super) fn add_without_response(&mut self) {
        *self.counts.entry(ImportStatus::Undecided).or_default() += 1;
    }

    /// Prints each warning once.
    pub(super) fn warn(&mut self, warning: &str) {
        if self.warnings.insert(warning.to_owned()) {
            note!("warning: {}", escaped(warning));
        }
    }

    fn count(&self, status: ImportStatus) -> usize {
        self.counts.get(&status).copied().unwrap_or(0)
    }

    pub(super) fn remaining(&self) -> usize {
        self.total - self.counts.values().sum::<usize>()
    }

    pub(super) fn is_success(&self) -> bool {
        self.count(ImportStatus::Rejected) + self.count(ImportStatus::Undecided) + self.remaining()
            == 0
    }

    pub(super) fn print(&self) {
        note!("{self}");
        let mut reasons = Vec::from_iter(&self.reasons);
        reasons.sort_by_key(|(_, count)| Reverse(**count));
        let (shown, others) = reasons.split_at(reasons.len().min(MAX_REASONS_SHOWN));
        for (reason, count) in shown {
            note!("  {count} {reason}");
        }
        if !others.is_empty() {
            note!("  {} with other reasons", others.iter().map(|(_, it)| **it).sum::<usize>());
        }
        if self.is_dry_run {
            note!(
                "nothing was imported; only the import checks the names, the ACL and the brokers' limits"
            );
        } else if self.count(ImportStatus::Undecided) + self.remaining() > 0 {
            note!("repeat the same command to finish; it creates no duplicates");
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use ImportStatus::{Held, Imported, Rejected, Skipped, Undecided};
        let [imported, held, skipped, rejected, undecided] =
            [Imported, Held, Skipped, Rejected, Undecided].map(|it| self.count(it));
        write!(f, "{}: ", plural(self.total, "row"))?;
        if self.is_dry_run {
            write!(f, "{imported} valid")?;
        } else {
            write!(f, "{imported} imported, {held} already held")?;
        }
        write!(f, ", {skipped} skipped, {rejected} rejected")?;
        if undecided > 0 {
            write!(f, ", {undecided} undecided")?;
        }
        write!(f, ", {} not attempted", self.remaining())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_add_up_and_an_open_row_is_a_failure() {
        let mut report = Report::new(3, false);
        let result = |status| ImportedLine { status, id: None, reason: None };
        report.add(1, None, &result(ImportStatus::Imported));
        report.add(2, None, &result(ImportStatus::Held));
        let expected = "3 rows: 1 imported, 1 already held, 0 skipped, 0 rejected, 1 not attempted";
        assert_eq!((report.to_string().as_str(), report.is_success()), (expected, false));
        report.add(3, None, &result(ImportStatus::Undecided));
        assert!(report.to_string().ends_with("0 rejected, 1 undecided, 0 not attempted"));
        assert!(!report.is_success());
    }
}
