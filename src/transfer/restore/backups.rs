//! Reads the backups of bulk cancels, `cancelled/{time}-{id}-{step}.jsonl`. All calls block.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use serde::Deserialize;

use crate::api::undo::{BackupId, MAX_ENDINGS, MAX_LISTED_CANCELS, SavedCancel, SavedCancels};
use crate::config::topic_scope::TopicScope;
use crate::disk::access;
use crate::transfer::lines::MAX_PAGE_BYTES;
use crate::util::line_reader::LineReader;

/// Ordered by time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BackupName {
    at: String,
    file: String,
    id: BackupId,
}

impl BackupName {
    fn parse(file: &str) -> Option<Self> {
        let (rest, step) = file.strip_suffix(".jsonl")?.rsplit_once('-')?;
        let (time, id) = rest.rsplit_once('-')?;
        let (date, clock) = time.split_once('T')?;
        step.parse::<u64>().ok()?;
        let at = format!("{date}T{}", clock.replace('-', ":"));
        Some(Self { at, file: file.to_owned(), id: BackupId::from_hex(id)? })
    }
}

/// Oldest first.
fn names_in(dir: &Path) -> io::Result<Vec<BackupName>> {
    let mut names = access::if_exists(access::list(dir, BackupName::parse))?.unwrap_or_default();
    names.sort();
    Ok(names)
}

pub(super) fn list(dir: &Path, scope: &TopicScope) -> io::Result<SavedCancels> {
    let mut by_id = BTreeMap::new();
    for BackupName { at, file, id } in names_in(dir)? {
        let id = id.to_string();
        let first = || (SavedCancel { id: id.clone(), at, topic: None, files: 0 }, file);
        by_id.entry(id.clone()).or_insert_with(first).0.files += 1;
    }
    let mut all = Vec::from_iter(by_id.into_values());
    all.sort_by(|(a, _), (b, _)| b.at.cmp(&a.at));
    let with_topics =
        all.into_iter().map(|(it, file)| SavedCancel { topic: topic_in(&dir.join(file)), ..it });
    let visible = with_topics.filter(|it| is_visible(it.topic.as_deref(), scope));
    Ok(SavedCancels { cancels: visible.take(MAX_LISTED_CANCELS).collect() })
}

/// A file whose topic cannot be read is only for operators.
fn is_visible(topic: Option<&str>, scope: &TopicScope) -> bool {
    topic.map_or(!scope.is_limited(), |topic| scope.contains(topic.as_bytes()))
}

/// All messages of a bulk cancel have one topic.
fn topic_in(path: &Path) -> Option<String> {
    #[derive(Deserialize)]
    struct TopicOnly {
        topic: String,
    }
    let mut lines = access::open(path).and_then(LineReader::new).ok()?;
    let (_, line) = lines.next_line().ok()??;
    serde_json::from_slice(line).ok().map(|it: TopicOnly| it.topic)
}

pub(super) struct BackupReader {
    lines: LineReader<File>,
    /// Whether the cancel has a later file.
    pub(super) has_next_file: bool,
}

impl BackupReader {
    /// Opens the file at this position among those of a cancel, if there is one in scope.
    pub(super) fn open(
        dir: &Path,
        id: BackupId,
        position: usize,
        scope: &TopicScope,
    ) -> io::Result<Option<Self>> {
        let mut names = names_in(dir)?.into_iter().filter(|it| it.id == id).skip(position);
        let Some(name) = names.next() else { return Ok(None) };
        let path = dir.join(name.file);
        if !is_visible(topic_in(&path).as_deref(), scope) {
            return Ok(None);
        }
        let lines = LineReader::new(access::open(&path)?)?;
        Ok(Some(Self { lines, has_next_file: names.next().is_some() }))
    }

    /// Empty at the end of the file.
    pub(super) fn next_page(&mut self) -> io::Result<Vec<Bytes>> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < MAX_ENDINGS
            && bytes < MAX_PAGE_BYTES
            && let Some((_, line)) = self.lines.next_line()?
        {
            bytes += line.len();
            page.push(Bytes::copy_from_slice(line));
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_cancel_are_listed_together_and_read_in_order() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("2027-01-08T20-00-01.000Z-00000000000000ab-10.jsonl", "second\n"),
            ("2027-01-08T20-00-00.000Z-00000000000000ab-9.jsonl", "{\"topic\":\"Orders\"}\n"),
            ("2027-01-08T20-00-02.000Z-00000000000000ab-11.jsonl.sent", "sent\n"),
            ("2027-01-09T08-00-00.000Z-00000000000000cd-0.jsonl", "damaged\n"),
            ("notes.jsonl", ""),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let show = |it: &SavedCancel| format!("{} {} {:?} {}", it.id, it.at, it.topic, it.files);
        assert_eq!(
            Vec::from_iter(list(dir.path(), &TopicScope::All).unwrap().cancels.iter().map(show)),
            [
                "00000000000000cd 2027-01-09T08:00:00.000Z None 1",
                "00000000000000ab 2027-01-08T20:00:00.000Z Some(\"Orders\") 2",
            ]
        );
        let id = BackupId(0xab);
        let open =
            |position| BackupReader::open(dir.path(), id, position, &TopicScope::All).unwrap();
        let has_next = [0, 1, 2].map(|position| open(position).map(|it| it.has_next_file));
        assert_eq!(has_next, [Some(true), Some(false), None]);
        assert_eq!(open(1).unwrap().next_page().unwrap(), [Bytes::from("second")]);
        for (topic, count) in [("Orders", 1), ("Bills", 0)] {
            let scope = TopicScope::one(topic);
            assert_eq!(list(dir.path(), &scope).unwrap().cancels.len(), count);
            assert_eq!(
                BackupReader::open(dir.path(), id, 0, &scope).unwrap().iter().count(),
                count
            );
        }
    }
}
