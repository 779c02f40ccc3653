//! Reads `table.txt`, and defines its words for output.

use rocketmq_timer_proxy::config::times::stamp;

use super::target::{PERIOD_MS, Target};
use crate::journal::{A, B, Side};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Single,
    Replaced,
    Retry,
    RetryOfHeld,
    Migrated,
    Running,
    Paused,
    Skipped,
    RegisteredAgain,
    MisspelledTopic,
    MisspelledName,
    ReadToken,
    AppToken,
    OtherAppToken,
    TeamToken,
    OtherTeamToken,
}

/// The columns in which the request is spelled correctly and has a full token.
pub(super) const KINDS_OF_TARGET: [Column; 9] = [
    Column::Single,
    Column::Replaced,
    Column::Retry,
    Column::RetryOfHeld,
    Column::Migrated,
    Column::Running,
    Column::Paused,
    Column::Skipped,
    Column::RegisteredAgain,
];
const MISSPELLINGS: [Column; 2] = [Column::MisspelledTopic, Column::MisspelledName];
pub(super) const TOKENS: [Column; 5] = [
    Column::ReadToken,
    Column::AppToken,
    Column::OtherAppToken,
    Column::TeamToken,
    Column::OtherTeamToken,
];

pub(super) struct Row {
    pub(super) section: &'static str,
    pub(super) text: &'static str,
    pub(super) at: Side,
    pub(super) preparations: Vec<&'static str>,
    pub(super) requests: Vec<&'static str>,
    pub(super) cells: Vec<Cell>,
}

pub(super) struct Cell {
    pub(super) column: Column,
    /// The exit code or HTTP status.
    pub(super) code: i32,
    /// Sorted.
    pub(super) changes: Vec<&'static str>,
    pub(super) statements: Vec<&'static str>,
}

pub(super) fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut section = "";
    let mut lines = include_str!("table.txt").lines();
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("== ") {
            section = name;
        } else if !line.is_empty() && !line.starts_with('#') {
            rows.push(parse_row(section, line, lines.next().expect("a line of cells")));
        }
    }
    rows
}

fn parse_row(section: &'static str, text: &'static str, cells: &'static str) -> Row {
    let (at, steps) = match text.strip_prefix("at B: ") {
        Some(steps) => (B, steps),
        None => (A, text),
    };
    let mut preparations = Vec::from_iter(steps.split(" && "));
    let requests = preparations.pop().unwrap().split(" ; ").collect();
    let columns = [&KINDS_OF_TARGET[..], &MISSPELLINGS[..], &TOKENS[..]].concat();
    assert_eq!(cells.split('|').count(), columns.len(), "the cells of {text}");
    let cells = columns.into_iter().zip(cells.split('|'));
    let cells = cells.filter_map(|(column, cell)| parse_cell(column, cell.trim())).collect();
    Row { section, text, at, preparations, requests, cells }
}

fn parse_cell(column: Column, text: &'static str) -> Option<Cell> {
    if matches!(text, "." | "<") {
        return None;
    }
    let mut words = text.split(' ');
    let code = words.next().unwrap().parse().expect("a cell starts with its code");
    let (mut changes, statements): (Vec<&str>, Vec<&str>) =
        words.partition(|word| !word.contains(char::is_lowercase));
    changes.sort_unstable();
    Some(Cell { column, code, changes, statements })
}

/// The ways in which a command or a route can say what a lower-case word of a cell stands for.
pub(super) fn wordings_of(word: &str, target: &Target) -> Vec<String> {
    let due = stamp(target.due_ms);
    let fixed: &[&str] = match word {
        "shows" => return vec![target.held_id.clone()],
        "stays" => return vec![format!("stays  {}", target.held_id)],
        "next" => return vec![stamp(target.due_ms + PERIOD_MS)],
        "on-time" => {
            return vec![format!("next delivery: {due}"), format!(r#""nextDelivery":"{due}""#)];
        }
        "delivered" | "maybe" | "replaced" | "retired" | "series" | "spelling" | "unknown" => {
            return vec![word.to_owned()];
        }
        "already" => &["known ", "0 imported, 1 already held"],
        "by-name" => &["Resume each by its name"],
        "denied" => &["token"],
        "ends" => &["ends 1 series for good"],
        "hint" => &["also give the topic %RETRY%GROUP"],
        "kept" => &["not stored", "kept here: 1", r#""kept":1"#],
        "known" => &["known ", "1 skipped"],
        "longer" => &["that end stays", r#""kept":true"#],
        "migrated" => &["migrated to"],
        "none" => &["none", "nothing to cancel", " 0 messages", r#""messages":[]"#],
        "pause" => &["until resumed", r#""until":null"#],
        "preview" => {
            &["Nothing was cancelled yet", "Nothing was moved yet", "would move 1 message"]
        }
        "refused" => &["refused ", "1 rejected"],
        "rule" => &["repeat     1d", r#""repeat":"1d""#],
        "skip" => &["only for the occurrence", r#""skip":true"#],
        "skipped" => &["1 skipped", r#""status":"skipped""#],
        "stalls" => &["skips this occurrence", "a pause skips that occurrence"],
        "use-run" => &["`run "],
        "valid" => &["1 valid"],
        "warns" => &["warning"],
        _ => panic!("the table has the unknown word {word:?}"),
    };
    fixed.iter().map(ToString::to_string).collect()
}
