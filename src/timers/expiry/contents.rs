//! Reads the files in `expired/`: their lines, and a summary by topic. All functions block.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use serde::Deserialize;

use crate::api::Merge;
use crate::api::expired::{ExpiredTopic, ExpiredTopics};
use crate::config::topic_scope::TopicScope;
use crate::disk::access;
use crate::timers::export_format::without_torn_line;

/// Far more than a proxy writes to one file.
const MAX_FILE_BYTES: u64 = 512 << 20;

#[derive(Debug, Clone)]
pub(crate) struct FileSummary {
    pub(crate) path: PathBuf,
    pub(crate) len: u64,
    pub(crate) contents: ExpiredTopics,
    modified: Option<SystemTime>,
}

/// Reads a file again only when it has changed.
#[derive(Default)]
pub(super) struct SummaryCache {
    files: HashMap<PathBuf, FileSummary>,
}

/// A line that is not blank, without its line break.
#[derive(Debug, Clone)]
pub(crate) struct SavedLine {
    pub(super) offset: u64,
    pub(crate) text: Bytes,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LineHead {
    topic: String,
    due_ms: i64,
}

impl SummaryCache {
    /// Sorted by name, and so by age. A file that cannot be read counts as one unreadable line.
    pub(super) fn summarize(&mut self, mut paths: Vec<PathBuf>) -> Vec<FileSummary> {
        let mut earlier = std::mem::take(&mut self.files);
        let mut all = Vec::new();
        paths.sort();
        for path in paths {
            match access::if_exists(summary_of(&path, earlier.remove(&path))) {
                Ok(Some(summary)) => {
                    self.files.insert(path, summary.clone());
                    all.push(summary);
                }
                Ok(None) => {}
                Err(_) => {
                    let contents = ExpiredTopics { unreadable: 1, ..ExpiredTopics::default() };
                    all.push(FileSummary { path, len: 0, contents, modified: None });
                }
            }
        }
        all
    }
}

fn summary_of(path: &Path, earlier: Option<FileSummary>) -> io::Result<FileSummary> {
    let metadata = path.metadata()?;
    let len = metadata.len();
    let modified = metadata.modified().ok();
    if let Some(summary) = earlier
        && (summary.len, summary.modified) == (len, modified)
    {
        return Ok(summary);
    }
    let mut topics: BTreeMap<String, ExpiredTopic> = BTreeMap::new();
    let mut unreadable = 0;
    for line in read_lines(path)? {
        let Some(LineHead { topic, due_ms }) = head_of(&line.text) else {
            unreadable += 1;
            continue;
        };
        let one = ExpiredTopic { topic, messages: 1, first_due_ms: due_ms, last_due_ms: due_ms };
        if let Some(known) = topics.get_mut(&one.topic) {
            known.merge(one);
        } else {
            topics.insert(one.topic.clone(), one);
        }
    }
    let contents =
        ExpiredTopics { topics: topics.into_values().collect(), unreadable, warning: None };
    Ok(FileSummary { path: path.to_owned(), len, contents, modified })
}

/// Only the lines for all topics include the unreadable ones.
pub(super) fn select_lines(path: &Path, topics: &TopicScope) -> io::Result<Vec<SavedLine>> {
    let mut lines = read_lines(path)?;
    if topics.is_limited() {
        lines.retain(|line| {
            head_of(&line.text).is_some_and(|head| topics.contains(head.topic.as_bytes()))
        });
    }
    Ok(lines)
}

fn head_of(line: &[u8]) -> Option<LineHead> {
    serde_json::from_slice(line).ok()
}

pub(super) fn read_lines(path: &Path) -> io::Result<Vec<SavedLine>> {
    if path.metadata()?.len() > MAX_FILE_BYTES {
        let limit = MAX_FILE_BYTES >> 20;
        return Err(io::Error::other(format!("it is larger than {limit} MiB; split it")));
    }
    let text = Bytes::from(access::read(path)?);
    Ok(split_lines(&text.slice(..without_torn_line(&text).len()), 0))
}

/// `text` starts at this offset of its file.
pub(super) fn split_lines(text: &Bytes, mut offset: u64) -> Vec<SavedLine> {
    let mut lines = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        if !line.trim_ascii().is_empty() {
            lines.push(SavedLine { offset, text: text.slice_ref(line) });
        }
        offset += line.len() as u64 + 1;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = "{\"topic\":\"b\",\"dueMs\":7}\n{\"topic\":\"a\",\"dueMs\":5}\n\n\
                         junk\n{\"topic\":\"b\",\"dueMs\":3}\n{\"topic\":\"a\",\"du";

    #[test]
    fn a_summary_follows_files_that_shrink_and_disappear() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.jsonl");
        let mut cache = SummaryCache::default();
        std::fs::write(&path, LINES).unwrap();
        let contents = cache.summarize(vec![path.clone()]).remove(0).contents;
        let of_b = ExpiredTopic { topic: "b".into(), messages: 2, first_due_ms: 3, last_due_ms: 7 };
        assert_eq!(contents.topics[1], of_b);
        assert_eq!(
            [contents.count(&TopicScope::one("a")), contents.count(&TopicScope::All)],
            [1, 4]
        );

        std::fs::write(&path, "junk\n").unwrap();
        assert_eq!(cache.summarize(vec![path.clone()])[0].contents.count(&TopicScope::All), 1);
        std::fs::remove_file(&path).unwrap();
        assert!(cache.summarize(vec![path]).is_empty());
    }

    #[test]
    fn a_topic_selects_no_unreadable_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.jsonl");
        std::fs::write(&path, LINES).unwrap();
        for (topic, count) in [(Some("b"), 2), (Some("c"), 0), (None, 4)] {
            let topics = TopicScope::All.narrow(topic);
            assert_eq!(select_lines(&path, &topics).unwrap().len(), count, "{topic:?}");
        }
    }
}
