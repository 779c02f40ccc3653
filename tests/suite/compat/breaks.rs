//! The intended breaks of the last release's interfaces.
//!
//! Each paragraph of `interfaces/breaks.txt` is one. Its first line is the name that the changelog's
//! newest section must have in backticks. Each indented line selects the recorded lines that have
//! those words:
//!
//! ```text
//! evacuate --ids
//!   flag evacuate [--ids]
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use super::{interfaces_file, parse_paragraphs, read};

const FILE: &str = "breaks.txt";

/// The patterns of each name.
pub(super) struct Breaks(BTreeMap<String, BTreeSet<String>>);

impl Breaks {
    pub(super) fn read() -> Self {
        Self(parse_paragraphs(&read(&interfaces_file(FILE))))
    }

    pub(super) fn clear() {
        fs::write(interfaces_file(FILE), "").unwrap();
    }

    /// Why a recorded line fails the check, given whether this build still has it.
    pub(super) fn objection(&self, line: &str, is_kept: bool) -> Option<String> {
        let entry = self.0.iter().find(|(_, patterns)| patterns.iter().any(|it| selects(it, line)));
        match (entry, is_kept) {
            (None, false) => Some(format!("lost, and not in {FILE}: {line}")),
            (Some((name, _)), true) => Some(format!("kept, but `{name}` in {FILE} has it: {line}")),
            (None, true) | (Some(_), false) => None,
        }
    }

    /// The entries that the changelog's newest section does not name, or that select nothing.
    fn invalid_entries(&self, changelog: &str, recorded: &str) -> Vec<String> {
        let newest = changelog.split("\n## ").nth(1).unwrap_or_default();
        let mut invalid = Vec::new();
        for (name, patterns) in &self.0 {
            if !newest.contains(&format!("`{name}`")) {
                invalid.push(format!("the changelog's newest section does not name `{name}`"));
            }
            let is_used = |pattern: &String| recorded.lines().any(|line| selects(pattern, line));
            if patterns.is_empty() || !patterns.iter().all(is_used) {
                invalid.push(format!("`{name}` has a stale pattern, or none"));
            }
        }
        invalid
    }
}

/// A pattern must end where a name does, so that `/peers/file` does not select `/peers/files`.
fn selects(pattern: &str, line: &str) -> bool {
    let is_name_end = |rest: &str| rest.is_empty() || rest.starts_with([' ', '.', '[', '{']);
    line.match_indices(pattern).any(|(at, _)| is_name_end(&line[at + pattern.len()..]))
}

#[test]
fn each_break_is_recorded_and_in_the_changelog() {
    let changelog = read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("CHANGELOG.md"));
    let files = fs::read_dir(interfaces_file("")).unwrap().map(|entry| entry.unwrap().path());
    let recorded: String = files.filter(|it| !it.ends_with(FILE)).map(|it| read(&it)).collect();
    assert_eq!(Breaks::read().invalid_entries(&changelog, &recorded), [""; 0]);
}

#[test]
fn unlisted_stale_and_unannounced_breaks_fail() {
    let breaks = Breaks(parse_paragraphs("GET /file\n  page /file\n"));
    for (line, is_kept, passes) in [
        ("page /file", false, true),
        ("page /file", true, false),
        ("page /files", false, false),
        ("page /files", true, true),
    ] {
        assert_eq!(breaks.objection(line, is_kept).is_none(), passes, "{line}, {is_kept}");
    }
    for (changelog, recorded, invalid) in [
        ("#\n## New\n`GET /file`\n## Old\n", "page /file", 0),
        ("#\n## New\n## Old\n`GET /file`\n", "page /file", 1),
        ("#\n## New\n`GET /file`\n## Old\n", "page /files", 1),
    ] {
        assert_eq!(breaks.invalid_entries(changelog, recorded).len(), invalid, "{changelog}");
    }
}
