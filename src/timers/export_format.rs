//! The JSON Lines format of held messages in exports, backups and transfers between proxies.
//!
//! ```text
//! {"id": "…", "topic": "Orders", "dueMs": 1800000000000, "acceptedMs": …, "broker": "broker-a",
//!  "client": "10.0.0.9:4711", "code": 310, "version": 407, "language": "JAVA",
//!  "fields": {"a": "group", "b": "Orders", …}, "body": "…"}
//! ```
//!
//! `fields` are the ext fields of the original send request. Operators may edit the due time, topic
//! or broker. An import adds an origin mark to the message's keys, so importing the same line again
//! creates no duplicate.
//!
//! A bulk-cancel backup has the same lines, always with `bodyBase64`, plus `queue` and
//! `properties`. Like `topic`, these two take precedence over `fields`. Old backups have only
//! `topic`, `queue`, `dueMs`, `properties` and `bodyBase64`.

mod header;
mod json;
mod record;
#[cfg(test)]
mod round_trip;
mod row;

use std::borrow::Cow;

use anyhow::{Context, bail, ensure};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::json::parse_object;
use self::json::{Line, is_compact_text};
use self::record::listed_properties;
pub(crate) use self::record::{ExportEntry, ExportRecord, TEMPLATE_TOPIC, public_id};
pub(crate) use self::row::Row;
use super::describe::text;
use crate::acl::{ProxyAccount, Signer, export_seal};
use crate::clock::EpochMs;
use crate::domain::import_kind::ImportKind;
use crate::intercept::hold;
use crate::intercept::recurrence::Recurrence;
use crate::intercept::series::into_series;
use crate::intercept::signature_status::SignatureStatus;
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::Properties;
use crate::remoting::send::{Send, SendField};
use crate::remoting::stored;
use crate::store::{Held, Hold, Mark, Origin, TimerId};
use crate::util::text_file::is_utf16;

/// A message parsed for import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImportedMessage {
    /// The message's id at the source proxy.
    pub(crate) id: String,
    /// One entry for each proxy that has held the message, oldest first.
    pub(crate) origins: Vec<Origin>,
    pub(crate) hold: Hold,
    pub(crate) kind: ImportKind,
    /// It is new, so only an earlier import can have held it.
    pub(crate) is_derived: bool,
    /// For a row that brings its own unique key: the hash of that key.
    pub(crate) given_key_hash: Option<u64>,
}

impl ImportedMessage {
    /// A new message, which the importer recognizes whenever it is made from the same `seed`.
    pub(crate) fn derived(mut hold: Hold, seed: &[u8]) -> Self {
        assert!(!hold.has_origin(), "a new message has no former owner");
        let origin = Origin::new(derived_id(seed), &hold);
        hold.add_mark(&Mark::Origin(origin.clone()));
        Self {
            id: message_id::short(origin.id.0),
            origins: vec![origin],
            hold,
            kind: ImportKind::Line,
            is_derived: true,
            given_key_hash: None,
        }
    }
}

/// In the range of the ids that stores issue, and above those that are not unique.
pub(crate) fn derived_id(seed: &[u8]) -> TimerId {
    TimerId((1 << 60) | (xxh3_64(seed) >> 4))
}

/// Appends the export line of a message. `account` is the proxy's account.
pub(crate) fn write(
    held: &Held,
    account: Option<&ProxyAccount>,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    let (line, send) = to_line(held, account)?;
    let body = body_text(&held.hold.body).map(Cow::Borrowed);
    header::add_to(Line { body, ..line }, send.header).write(&held.hold.body, out)
}

/// Appends the backup line of a message. `account` is the proxy's account.
pub(crate) fn write_backup(
    held: &Held,
    account: Option<&ProxyAccount>,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    let (line, send) = to_line(held, account)?;
    let request = Send::of(&send.header).context("the record is not a send request")?;
    let encoded = request.field(SendField::Properties).cloned().unwrap_or_default();
    let line = header::add_to(line, send.header);
    let properties = line.fields.is_some().then(|| listed_properties(Properties::new(&encoded)));
    Line { queue: Some(held.hold.lane.queue), properties, ..line }.write(&held.hold.body, out)
}

/// The fields that are neither header nor body, and the request.
fn to_line(
    held: &Held,
    account: Option<&ProxyAccount>,
) -> anyhow::Result<(Line<'static>, Command)> {
    let mut hold = Cow::Borrowed(&held.hold);
    if hold.journal_id().is_some() {
        hold.to_mut().set_journal_id(None);
    }
    let header = stored::decode(&hold.header)?;
    let mut send = Command { header, ..Command::request(0, &[], hold.body.clone()) };
    if let Some(account) = account {
        export_seal::apply(&mut send, account);
    }
    let line = Line {
        id: Some(message_id::short(held.id.0)),
        topic: Some(text(&hold.lane.topic)),
        due_ms: Some(hold.due_ms),
        accepted_ms: Some(hold.accepted_ms),
        broker: Some(hold.lane.broker_name().to_owned()),
        ordered: hold.lane.ordered.then_some(true),
        series: hold.is_series().then_some(true),
        client: Some(hold.client.clone()),
        marks: Some(marks(&text(&hold.keys)).to_owned()).filter(|marks| !marks.is_empty()),
        ..Line::default()
    };
    Ok((line, send))
}

/// The body as text, unless it is binary, or large and shorter in Base64.
fn body_text(body: &[u8]) -> Option<&str> {
    std::str::from_utf8(body).ok().filter(|_| is_compact_text(|| std::iter::once(body)))
}

/// Reads a line of an export or a backup for import. `account` is the proxy's account.
pub(crate) fn read(
    line: &[u8],
    account: Option<&ProxyAccount>,
    now_ms: EpochMs,
) -> anyhow::Result<ImportedMessage> {
    read_with_signer(line, now_ms, |send, seal| signer_of(send, seal, account))
}

/// Reads a line to identify its message, which must not be held.
pub(super) fn read_unverified(line: &[u8]) -> anyhow::Result<ImportedMessage> {
    read_with_signer(line, EpochMs::MAX, |_, _| Ok(Signer::Sender))
}

fn read_with_signer(
    line: &[u8],
    now_ms: EpochMs,
    choose_signer: impl FnOnce(&mut Command, Option<&str>) -> anyhow::Result<Signer>,
) -> anyhow::Result<ImportedMessage> {
    let entry = ExportEntry::parse(line, now_ms)?;
    let is_backup = matches!(entry, ExportEntry::Backup(_));
    let (ExportEntry::Export(record) | ExportEntry::Backup(record)) = entry else {
        bail!("this is the last line of an export, not a message");
    };
    let ExportRecord { mut send, due_ms: Some(due_ms), source: Some(source) } = record else {
        bail!(
            "an old bulk-cancel backup has no `id`, `broker` or `fields` and cannot be \
             imported: restore it with send --from FILE"
        );
    };
    let id =
        message_id::decode(&source.id).context("id: not a message id issued by a timer proxy")?;
    let signer = choose_signer(&mut send, source.seal.as_deref())?;
    let accepted_ms = source.accepted_ms;
    let mut hold = hold::signed_record(
        &send,
        signer,
        &source.broker,
        due_ms,
        accepted_ms,
        source.client,
        source.ordered,
    );
    let last = Origin::new(TimerId(id), &hold);
    let marks =
        source.marks.split(' ').filter(|mark| mark.starts_with(Mark::PREFIX)).chain([&*last.mark]);
    let keys =
        marks.fold(hold.keys.to_vec(), |keys, mark| [&keys, &b" "[..], mark.as_bytes()].concat());
    hold.keys = keys.into();
    hold.set_journal_id(None);
    if is_backup {
        hold.set_restored();
    }
    if source.is_series || hold.is_series() {
        Recurrence::of_registration(&send.header)?;
        hold.name().context("marks: a series needs the mark of its name")?;
        hold = into_series(hold);
    }
    ensure!(hold.lane.broker_name() == hold.lane.broker, "broker: not a broker name");
    let origins = source.marks.split(' ').filter_map(Origin::read).chain([last]);
    Ok(ImportedMessage {
        id: source.id,
        origins: origins.collect(),
        hold,
        kind: ImportKind::Line,
        is_derived: false,
        given_key_hash: None,
    })
}

/// Determines who signs an imported send at delivery.
fn signer_of(
    send: &mut Command,
    legacy_seal: Option<&str>,
    account: Option<&ProxyAccount>,
) -> anyhow::Result<Signer> {
    match export_seal::verify(send, legacy_seal, account) {
        Some(signer) => Ok(signer),
        // The broker verifies the sender's signature, so accepting it grants no access.
        None if SignatureStatus::of(send).is_valid_on_v4() => Ok(Signer::Sender),
        None => bail!(
            "the proxy signs this message for its sender: only its time and broker may be edited, and \
                     the importing proxy needs the --access-key and secret of the exporting one",
        ),
    }
}

/// The suffix of the keys that proxies have added.
fn marks(keys: &str) -> &str {
    keys.find(Mark::PREFIX).map_or("", |at| &keys[at..])
}

/// Removes a last line that a crash has left unfinished.
pub(crate) fn without_torn_line(text: &[u8]) -> &[u8] {
    let (lines, rest) = text.split_at(memchr::memrchr(b'\n', text).map_or(0, |at| at + 1));
    // An editor may have changed the encoding, or dropped the last line break.
    let is_whole = serde_json::from_slice::<serde::de::IgnoredAny>(rest).is_ok();
    if is_utf16(text) || is_whole { text } else { lines }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::json::MAX_ESCAPED_BYTES;
    use super::*;
    use crate::store::producer_keys;

    const NOW: EpochMs = 1_800_000_000_000;

    fn read(
        line: &[u8],
        account: Option<&ProxyAccount>,
        now_ms: EpochMs,
    ) -> Result<ImportedMessage, String> {
        super::read(line, account, now_ms).map_err(|err| err.to_string())
    }

    fn held(body: &'static [u8]) -> Held {
        let number = |name: &'static str| (name, "3");
        let ext =
            [("a", "group"), ("b", "Orders"), ("i", "KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}A1\u{2}")];
        let ext = ext.into_iter().chain(["d", "e", "f", "g", "h"].map(number));
        let send = Command::request(310, &ext.collect::<Vec<_>>(), Bytes::from_static(body));
        let hold = hold::record(&send, "broker-a", NOW + 9_000, 5, "1.2.3.4:5".to_owned(), false);
        Held { id: TimerId(77), hold }
    }

    #[test]
    fn round_trip_preserves_message_and_adds_origin() {
        for body in [&b"hello"[..], b"\xff\x00"] {
            let held = held(body);
            let mut line = Vec::new();
            write(&held, None, &mut line).unwrap();
            let imported = read(&line, None, NOW).unwrap();
            assert_eq!(imported.id, message_id::short(77));
            assert_eq!(producer_keys(&imported.hold.keys), b"k1 k2");
            let restored = Hold { keys: held.hold.keys.clone(), ..imported.hold.clone() };
            assert_eq!(restored, held.hold);

            // Transfer it again, to a third proxy.
            let mut third_hop = Vec::new();
            write(&Held { id: TimerId(3), hold: imported.hold }, None, &mut third_hop).unwrap();
            let third_hop = read(&third_hop, None, NOW).unwrap();
            let keys: Vec<_> = third_hop.hold.keys.split(|byte| *byte == b' ').collect();
            assert!(
                imported.origins[0].is_original(&held)
                    && imported.origins[0].is_in_keys(&third_hop.hold.keys)
            );
            assert_eq!((third_hop.origins.len(), &third_hop.origins[0]), (2, &imported.origins[0]));
            assert!(keys.contains(&third_hop.origins[1].mark.as_bytes()));
        }
    }

    #[test]
    fn seal_rejects_edits_and_other_accounts() {
        let dir = tempfile::tempdir().unwrap();
        let account = |secret: &str| {
            std::fs::write(dir.path().join("secret"), secret).unwrap();
            ProxyAccount::read("timer-proxy", &dir.path().join("secret")).unwrap()
        };
        let own = account("12345678");
        let other = account("87654321");
        let mut held = held(b"x");
        let header = stored::decode(&held.hold.header).unwrap();
        held.hold.header = Signer::Proxy(crate::acl::Grant::for_operator()).encode(&header);
        let mut line = Vec::new();
        let mut backup = Vec::new();
        write(&held, Some(&own), &mut line).unwrap();
        write_backup(&held, Some(&own), &mut backup).unwrap();
        let mut restored = read(&line, Some(&own), NOW).unwrap();
        restored.hold.set_restored();
        assert_eq!(read(&backup, Some(&own), NOW), Ok(restored));
        let backup = String::from_utf8(backup).unwrap();
        let line = String::from_utf8(line).unwrap();
        let read = |line: &str, own| read(line.as_bytes(), own, NOW).map(|one| one.hold.due_ms);
        assert_eq!(read(&line, Some(&own)), Ok(NOW + 9_000));
        assert_eq!(
            read(&line.replace("1800000009000", "1800000009001"), Some(&own)),
            Ok(NOW + 9_001)
        );
        for (line, own) in [
            (line.replace("\"Orders\"", "\"Forbidden\""), Some(&own)),
            (line.replace("\"body\":\"x\"", "\"body\":\"y\""), Some(&own)),
            // The same concatenation of values, with another topic.
            (
                line.replace("\"group\"", "\"groupOr\"").replace("\"Orders\"", "\"ders\""),
                Some(&own),
            ),
            (line.replace("\"code\":310", "\"code\":320"), Some(&own)),
            (backup.replace("\"queue\":3", "\"queue\":2"), Some(&own)),
            (backup.replace("\"k1 k2\"", "\"k3\""), Some(&own)),
            (line.clone(), Some(&other)),
            (line, None),
        ] {
            assert!(read(&line, own).unwrap_err().contains("--access-key"));
        }
    }

    #[test]
    fn applies_valid_edits_and_explains_invalid_ones() {
        let mut line = Vec::new();
        write(&held(b"x"), None, &mut line).unwrap();
        let line = String::from_utf8(line).unwrap();
        let changed = |from: &str, to: &str| read(line.replacen(from, to, 1).as_bytes(), None, NOW);
        let moved = changed("\"topic\":\"Orders\"", "\"topic\":\"New\"").unwrap();
        assert_eq!(moved.hold.lane.topic, "New");
        assert_eq!(changed("9000", "9001").unwrap().hold.due_ms, NOW + 9_001);
        for (from, to, why) in [
            ("\"dueMs\"", "\"due\"", "unknown field `due`"),
            ("1800000009000", "\"soon\"", "dueMs: invalid type"),
            ("1800000009000", "1800000000", "a time in seconds"),
            ("1800000009000", "1800000000000000", "3660 days"),
            ("1800000009000", "3600000", "dueMs: 3600000 is before"),
            ("1800000009000", "31536000000", "dueMs: 31536000000 is before"),
            ("1800000009000", "-1", "dueMs: -1 is before"),
            ("1800000009000", "null", "missing field `dueMs`"),
            ("\"acceptedMs\"", "\"dueMs\"", "duplicate field `dueMs`"),
            ("\"broker\":\"broker-a\",", "", "missing field `broker`"),
            ("\"code\":310", "\"code\":11", "code: "),
            ("\"body\"", "\"bodyBase64\"", "bodyBase64: "),
            ("{", "[{", "a JSON array"),
            ("{", r#"{"properties":{"KEYS":"a\u0002DELAY\u00013"},"#, "properties: \"KEYS\""),
            ("Orders", &"é".repeat(1_000), "é..."),
            ("\"body\":\"x\"", "\"body\":\"x\",\"bodyBase64\":\"eA==\"", "not both"),
            ("\"e\":\"3\"", "\"e\":3", "fields: e: invalid type"),
            ("\"e\":\"3\"", "\"e\":\"\"", "the field e is not a valid integer"),
            ("\"Orders\"", "\"bad topic!\"", "topic: "),
            ("\"Orders\"", &format!("\"{}\"", "t".repeat(200)), "200 characters"),
        ] {
            let error = changed(from, to).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert!(read(&line.as_bytes()[..line.len() / 2], None, NOW).is_err());
    }

    #[test]
    fn export_lines_match_the_previous_release_byte_for_byte() {
        let path = "/tests/suite/compat/89519ed/no-acl.export.jsonl";
        let file = std::fs::read_to_string([env!("CARGO_MANIFEST_DIR"), path].concat()).unwrap();
        for line in file.lines().take(15) {
            let ImportedMessage { mut hold, origins, .. } =
                read(line.as_bytes(), None, NOW).unwrap();
            let origin = origins.last().unwrap();
            hold.keys.truncate(hold.keys.len() - origin.mark.len() - 1);
            let mut written = Vec::new();
            write(&Held { id: origin.id, hold }, None, &mut written).unwrap();
            assert_eq!(String::from_utf8(written).unwrap().trim_end(), line);
        }
    }

    #[test]
    fn edits_to_the_queue_and_properties_of_a_backup_take_effect() {
        let mut line = Vec::new();
        write_backup(&held(b"x"), None, &mut line).unwrap();
        let line = String::from_utf8(line).unwrap();
        let line = line.replace("\"queue\":3", "\"queue\":1").replace("\"k1 k2\"", "\"k3\"");
        let hold = read(line.as_bytes(), None, NOW).unwrap().hold;
        assert_eq!((hold.lane.queue, producer_keys(&hold.keys)), (1, &b"k3"[..]));
    }

    #[test]
    fn a_large_body_takes_no_more_space_than_in_base64() {
        for byte in [0, b'"', b'\n', 0xff] {
            let mut held = held(b"");
            let mut line = Vec::new();
            held.hold.body = vec![byte; MAX_ESCAPED_BYTES + 1].into();
            write(&held, None, &mut line).unwrap();
            assert!(line.len() < held.hold.body.len() * 4 / 3 + 1_000, "{byte}: {}", line.len());
            assert!(read(&line, None, NOW).unwrap().hold.body == held.hold.body, "{byte}");
        }
        // The largest record, one part of which is small enough to be escaped and repeated.
        let largest_line = (64 << 20) * 4 / 3 + 8 * MAX_ESCAPED_BYTES;
        assert!(largest_line < crate::util::line_reader::MAX_LINE_BYTES);
    }
}
