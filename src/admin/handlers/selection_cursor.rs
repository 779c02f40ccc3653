//! The cursor of a search and the token of a preview. Each has a part for every proxy, and a
//! checksum that ties it to its selection.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::api::problem::Problem;
use crate::api::selection::{ScanProgress, SelectionQuery};
use crate::api::{Merge, Merged};
use crate::clock::EpochMs;
use crate::peers::Responses;
use crate::timers::{PreviewPin, Progress};
use crate::util::base64_json;

const MAX_TEXT_BYTES: usize = 32 << 10;
const UNFINISHED: &str = "a proxy has not finished its part; repeat the steps from the first";

pub(super) type Cursor = GroupCursor<Progress>;
pub(super) type Token = GroupCursor<PreviewPin>;

/// What a cursor or token is for.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Subject {
    #[serde(flatten)]
    pub(super) selection: SelectionQuery,
    /// Set for a reschedule.
    pub(super) by: Option<String>,
    /// As the cancel will give it, so that a proxy that cannot obey it has failed the preview.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) no_backup: bool,
    /// The reschedule continues an earlier one, whose time its cursors and its token have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_resumed: bool,
}

impl Subject {
    /// For a search, or a cancel with a backup.
    pub(super) fn of(selection: SelectionQuery) -> Self {
        Self { selection, ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupCursor<T> {
    /// Relative times count from it, in every step and at every proxy.
    pub(super) now_ms: EpochMs,
    /// By store id.
    pub(super) parts: BTreeMap<String, T>,
}

impl<T: Serialize + DeserializeOwned> GroupCursor<T> {
    pub(super) fn new(now_ms: EpochMs) -> Self {
        Self { now_ms, parts: BTreeMap::new() }
    }

    pub(super) fn encode(&self, subject: &Subject) -> String {
        encode_for(&(self.now_ms, &self.parts), subject)
    }

    pub(super) fn decode(text: &str, subject: &Subject) -> Option<Self> {
        let (now_ms, parts) = decode_for(text, subject)?;
        Some(Self { now_ms, parts })
    }
}

pub(super) fn encode_for(value: &impl Serialize, subject: &Subject) -> String {
    let body = base64_json::encode(value);
    format!("{body}.{}", checksum(&body, subject))
}

/// `None` if the text is damaged, or is for another subject.
pub(super) fn decode_for<T: DeserializeOwned>(text: &str, subject: &Subject) -> Option<T> {
    let (body, sum) = text.split_once('.')?;
    if text.len() > MAX_TEXT_BYTES || sum != checksum(body, subject) {
        return None;
    }
    base64_json::decode(body)
}

impl Token {
    /// Decodes the token in the parameter `field`. Also returns `subject` as it was in the preview,
    /// which may have resumed a reschedule.
    pub(super) fn parse(
        field: &str,
        text: &str,
        subject: &Subject,
    ) -> Result<(Self, Subject), Problem> {
        let decode = |is_resumed| {
            let subject = Subject { is_resumed, ..subject.clone() };
            Some((Self::decode(text, &subject)?, subject))
        };
        let cause = "must be the token of a preview with the same selection and options";
        decode(false).or_else(|| decode(true)).ok_or_else(|| Problem::of(field, cause))
    }

    /// A resumed reschedule leaves out the messages that were accepted after this time. It is that
    /// of the fastest clock, because each message has the time of the proxy that has accepted it.
    pub(super) fn sent_until_ms(&self) -> Option<EpochMs> {
        self.parts.values().filter_map(|pin| pin.sent_until_ms).max()
    }
}

impl Cursor {
    pub(super) fn parse(text: &str, subject: &Subject) -> Result<Self, Problem> {
        let cause = "must be the cursor of the previous step, with the same selection";
        Self::decode(text, subject).ok_or_else(|| Problem::of("cursor", cause))
    }
}

/// What a proxy tells the one that combines the responses: a cursor with only its own part.
pub(super) fn own_progress(
    store: &str,
    cursor: &Cursor,
    progress: Progress,
    subject: &Subject,
) -> ScanProgress {
    let own = Cursor { now_ms: cursor.now_ms, parts: [(store.to_owned(), progress)].into() };
    ScanProgress { cursor: Some(own.encode(subject)), ..ScanProgress::default() }
}

pub(super) fn sum(cursor: &Cursor, count: fn(&Progress) -> u64) -> u64 {
    cursor.parts.values().map(count).fold(0, u64::saturating_add)
}

/// Merges the responses, and adds their parts to `cursor`. The steps go on while a proxy that has
/// responded is not finished. Any other proxy keeps its part, and continues if it returns by then.
pub(super) fn combine<T: Merge>(
    mut all: Responses<T>,
    mut cursor: Cursor,
    subject: &Subject,
    progress_of: fn(&T) -> &ScanProgress,
) -> Result<(Merged<T>, Cursor, ScanProgress), Problem> {
    let mut has_next_step = false;
    for (proxy, body) in &all.bodies {
        let text = progress_of(body).cursor.as_deref().unwrap_or_default();
        let Some(own) = Cursor::decode(text, subject) else {
            all.errors.push((proxy.clone(), Problem::unavailable("its cursor is unreadable")));
            continue;
        };
        has_next_step |= own.parts.values().any(|part| !part.is_finished());
        cursor.parts.extend(own.parts);
    }
    let mut merged = all.merge()?;
    if !has_next_step && !merged.is_partial() && !cursor.parts.values().all(Progress::is_finished) {
        merged.problems.push(UNFINISHED.to_owned());
    }
    let progress = ScanProgress {
        scanned: sum(&cursor, |it| it.scanned),
        total: sum(&cursor, |it| it.total),
        cursor: has_next_step.then(|| cursor.encode(subject)),
    };
    Ok((merged, cursor, progress))
}

fn checksum(body: &str, subject: &Subject) -> String {
    let query = serde_urlencoded::to_string(subject).unwrap_or_default();
    format!("{:016x}", xxh3_64(format!("{body}?{query}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_valid_only_unchanged_and_for_its_selection() {
        let selection = SelectionQuery { tag: Some("a".into()), ..SelectionQuery::default() };
        let selection = Subject::of(selection);
        let cursor = GroupCursor { now_ms: -5, parts: [("7f".to_owned(), u64::MAX)].into() };
        let text = cursor.encode(&selection);
        assert_eq!(GroupCursor::decode(&text, &selection), Some(cursor));
        assert_eq!(GroupCursor::<u64>::decode(&text, &Subject::default()), None);
        let shift = Subject { by: Some("1m".into()), ..selection.clone() };
        assert_eq!(GroupCursor::<u64>::decode(&text, &shift), None);
        assert_eq!(GroupCursor::<u64>::decode(&text[1..], &selection), None);
    }

    #[test]
    fn a_token_covers_the_sends_until_the_latest_time_of_its_parts() {
        let pin = |ms: i64| serde_json::json!({"l": 1, "e": 2, "o": 3, "t": ms});
        let parts = serde_json::json!({"a": pin(20), "b": pin(900), "c": pin(10)});
        let token = Token { now_ms: 5, parts: serde_json::from_value(parts).unwrap() };
        assert_eq!(token.sent_until_ms(), Some(900));
    }
}
