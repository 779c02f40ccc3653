//! The first pass over a dump, which sends nothing. It finds overdue rows and repeated names.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_128;

use crate::api::transfer::MAX_JUDGED_AGE_MS;
use crate::cli::commands::transfer::dump::DumpRow;
use crate::cli::text::{Text, escaped};
use crate::clock::EpochMs;
use crate::timers::export_format::Row;
use crate::util::text::plural;

const SAMPLES: usize = 5;
const MAX_SAMPLE_CHARS: usize = 200;

/// Of the rows of a name, the greatest is imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NamedRow {
    accepted_ms: EpochMs,
    line: usize,
    due_ms: EpochMs,
}

/// Its counts and times leave out invalid rows, and those that another row replaces.
#[derive(Debug, Default)]
pub(super) struct DumpSummary {
    /// All rows.
    pub(super) total: usize,
    pub(super) unnamed: usize,
    pub(super) overdue: usize,
    /// Whether a named row is so old that a cancel of its name would no longer be known.
    pub(super) is_too_old: bool,
    /// The earliest and the latest.
    due_ms: Option<(EpochMs, EpochMs)>,
    samples: Vec<Row>,
    names: HashMap<u128, NamedRow>,
}

impl DumpSummary {
    pub(super) fn of(
        rows: impl Iterator<Item = anyhow::Result<DumpRow>>,
        now_ms: EpochMs,
    ) -> anyhow::Result<Self> {
        let (mut summary, mut names) = (Self::default(), HashMap::<u128, NamedRow>::new());
        for row in rows {
            let DumpRow { line, row } = row?;
            summary.total += 1;
            let Ok(row) = row else { continue };
            if let Some(key) = name_key(&row) {
                let new = NamedRow { accepted_ms: row.accepted_ms, line, due_ms: row.due_ms };
                names.entry(key).and_modify(|old| *old = new.max(*old)).or_insert(new);
            } else {
                summary.unnamed += 1;
                summary.add_due_time(row.due_ms, now_ms);
            }
            if summary.samples.len() < SAMPLES {
                summary.samples.push(row);
            }
        }
        for row in names.values() {
            summary.add_due_time(row.due_ms, now_ms);
            summary.is_too_old |= row.accepted_ms < now_ms - MAX_JUDGED_AGE_MS;
        }
        Ok(Self { names, ..summary })
    }

    fn add_due_time(&mut self, due_ms: EpochMs, now_ms: EpochMs) {
        self.overdue += usize::from(due_ms <= now_ms);
        let (earliest, latest) = self.due_ms.unwrap_or((due_ms, due_ms));
        self.due_ms = Some((earliest.min(due_ms), latest.max(due_ms)));
    }

    /// The line of the row that is imported instead of this one.
    pub(super) fn replacing_line(&self, line: usize, row: &Row) -> Option<usize> {
        self.names.get(&name_key(row)?).map(|it| it.line).filter(|other| *other != line)
    }

    pub(super) fn print(&self) {
        for row in &self.samples {
            let end = row.body.char_indices().nth(MAX_SAMPLE_CHARS).map(|(at, _)| at);
            let body = end.map_or_else(|| row.body.clone(), |at| format!("{}...", &row.body[..at]));
            let (name, due) = (row.name().unwrap_or("-"), Text::time(row.due_ms));
            say!("{}", escaped(&format!("{}  {name}  {due}  {body}", row.topic)));
        }
        if let Some((earliest, latest)) = self.due_ms {
            say!("due from {} to {}", Text::time(earliest), Text::time(latest));
        }
        let messages = plural(self.unnamed + self.names.len(), "message");
        say!("{messages}: {} with a name, {} overdue", self.names.len(), self.overdue);
    }
}

fn name_key(row: &Row) -> Option<u128> {
    Some(xxh3_128([row.topic.as_str(), row.name()?].join(" ").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;

    fn row(topic: &str, name: &str, due: i64, accepted: i64) -> Row {
        let properties = [("SCHEDULE_NAME".to_owned(), name.to_owned())].into();
        let (due_ms, accepted_ms) = (NOW + due, NOW + accepted);
        Row { topic: topic.to_owned(), properties, due_ms, accepted_ms, ..Row::default() }
    }

    #[test]
    fn of_one_name_only_the_latest_row_counts() {
        let rows = [
            row("A", "n", -7, -1),
            row("A", "n", 5, -1),
            row("A", "n", 9, -MAX_JUDGED_AGE_MS - 1),
            row("B", "n", 0, -1),
            row("A", "", -3, -MAX_JUDGED_AGE_MS - 1),
        ];
        let valid = rows.iter().cloned().map(Ok).chain([Err("invalid".to_owned())]);
        let summary =
            DumpSummary::of((1..).zip(valid).map(|(line, row)| Ok(DumpRow { line, row })), NOW);
        let summary = summary.unwrap();
        let replacing = (1..).zip(&rows).map(|(line, row)| summary.replacing_line(line, row));
        assert_eq!(Vec::from_iter(replacing), [Some(2), None, Some(2), None, None]);
        assert_eq!((summary.total, summary.unnamed, summary.overdue), (6, 1, 2));
        assert_eq!(summary.due_ms, Some((NOW - 3, NOW + 5)));
        assert!(!summary.is_too_old);
    }
}
