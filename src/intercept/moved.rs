//! Held messages as lines of JSON, by which they move to another proxy, or wait in a file for one.
//!
//! ```text
//! {"id": "…", "topic": "Orders", "dueMs": 1800000000000, "acceptedMs": …, "broker": "broker-a", "client": "10.0.0.9:4711",
//!  "code": 310, "version": 407, "language": "JAVA", "fields": {"a": "group", "b": "Orders", …}, "body": "…"}
//! ```
//!
//! `fields` are those of the send as it came. Whoever reads a file may change a time, a topic or a broker in it. A message
//! that has moved is known again by a word among its keys, so that a line counts once however often it is read.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::half::MARK;
use super::signature_status::SignatureStatus;
use super::{hold, validate};
use crate::acl::{Account, Signer, seal};
use crate::clock::EpochMs;
use crate::remoting::command::Command;
use crate::remoting::header::{ExtFields, Header};
use crate::remoting::message_id;
use crate::remoting::send::{Send, SendField};
use crate::remoting::stored;
use crate::store::{Held, Hold, TimerId};

/// Somebody's mistake in a file would be a message that comes at once.
const SECONDS: std::ops::Range<EpochMs> = 1_000_000_000..10_000_000_000;
/// The longest `--max-delay`.
const LONGEST_MS: i64 = 3_660 * 86_400_000;

/// A held message. See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Line<'a> {
    id: String,
    topic: String,
    due_ms: EpochMs,
    accepted_ms: EpochMs,
    broker: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ordered: bool,
    #[serde(default)]
    client: String,
    code: i32,
    #[serde(default)]
    version: i32,
    #[serde(default)]
    language: String,
    fields: Map<String, Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body: Option<Cow<'a, str>>,
    /// In place of `body` where that is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    /// What proxies have noted among the keys.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    marks: String,
    /// Of a message that the proxy is to sign: the legacy [`seal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seal: Option<String>,
}

/// A message that comes from elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Arrival {
    /// What it was called there.
    pub(crate) id: String,
    /// What it was at each proxy that has had it, the last one last.
    pub(crate) origins: Vec<Origin>,
    pub(crate) hold: Hold,
}

/// What a message was at a proxy that had it. As a word among its keys it says so from then on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) word: String,
    pub(crate) id: TimerId,
    pub(crate) accepted_ms: EpochMs,
    /// Hash of its unique key: two proxies may have given out one id.
    sender: u64,
}

impl Origin {
    fn new(id: u64, accepted_ms: EpochMs, unique_key: &[u8]) -> Self {
        let sender = xxh3_64(unique_key);
        let word = format!("{MARK}m{id:x}.{accepted_ms:x}.{sender:x}");
        Self { word, id: TimerId(id), accepted_ms, sender }
    }

    fn read(word: &str) -> Option<Self> {
        let mut parts = word.strip_prefix(MARK)?.strip_prefix('m')?.split('.');
        let mut next = || u64::from_str_radix(parts.next()?, 16).ok();
        let (id, accepted_ms, sender) = (TimerId(next()?), next()?.cast_signed(), next()?);
        Some(Self { word: word.to_owned(), id, accepted_ms, sender })
    }

    /// Whether it is that message itself.
    pub(crate) fn is(&self, held: &Held) -> bool {
        let Hold { accepted_ms, unique_key, .. } = &held.hold;
        self.id == held.id && self.accepted_ms == *accepted_ms && self.sender == xxh3_64(unique_key)
    }

    /// Whether a message with these keys has come from it.
    pub(crate) fn is_among(&self, keys: &[u8]) -> bool {
        keys.split(|byte| *byte == b' ').any(|word| word == self.word.as_bytes())
    }
}

/// Adds the line of a message. `own` is the proxy's account.
pub(crate) fn write(held: &Held, own: Option<&Account>, out: &mut Vec<u8>) -> Result<(), String> {
    let hold = &held.hold;
    let header = stored::decode(&hold.header).map_err(|err| err.to_string())?;
    let mut send = Command { header, ..Command::request(0, &[], hold.body.clone()) };
    let seal = own.and_then(|own| seal::apply(&mut send, own));
    let header = send.header;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let body = std::str::from_utf8(&hold.body).ok();
    let line = Line {
        id: message_id::short(held.id.0),
        topic: text(&hold.lane.topic),
        due_ms: hold.due_ms,
        accepted_ms: hold.accepted_ms,
        broker: hold.lane.broker.clone(),
        ordered: hold.lane.ordered,
        client: hold.client.clone(),
        code: header.code,
        version: header.version,
        language: text(&header.language),
        fields: header.ext.iter().map(|(key, value)| (text(key), text(value).into())).collect(),
        body: body.map(Cow::Borrowed),
        body_base64: body.is_none().then(|| STANDARD.encode(&hold.body)),
        marks: marks(&text(&hold.keys)).to_owned(),
        seal,
    };
    serde_json::to_writer(&mut *out, &line).map_err(|err| err.to_string())?;
    out.push(b'\n');
    Ok(())
}

/// Reads a line; `Err` says what is wrong with it. `own` is the proxy's account.
pub(crate) fn read(line: &[u8], own: Option<&Account>, now_ms: EpochMs) -> Result<Arrival, String> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    let line: Line<'_> = serde_json::from_slice(line).map_err(|err| {
        // Its line is the first one.
        let why = err.to_string().replace(" at line 1 column ", " at character ");
        let is_saved = why.starts_with("unknown field `queue`");
        why + if is_saved { ": what a cancellation has saved is for send --from" } else { "" }
    })?;
    if SECONDS.contains(&line.due_ms) {
        return Err(
            "dueMs is a time in seconds: it takes milliseconds, 1000 times as much".to_owned()
        );
    }
    if line.due_ms.saturating_sub(now_ms) > LONGEST_MS {
        return Err("dueMs is more than 3660 days ahead".to_owned());
    }
    let of_topics = |byte: u8| byte.is_ascii_alphanumeric() || b"%|-_".contains(&byte);
    if line.topic.is_empty() || !line.topic.bytes().all(of_topics) {
        return Err(format!(
            "{:?} is no topic: letters, digits, and the signs % | - _",
            line.topic
        ));
    }
    let id = message_id::decode(&line.id).ok_or("id is not that of a held message")?;
    let mut ext = ExtFields::default();
    for (name, value) in line.fields {
        let Value::String(value) = value else { return Err(format!("{name} is no text")) };
        ext.set(name.into(), value.into());
    }
    let body = match (line.body, line.body_base64) {
        (Some(text), None) => Bytes::from(text.into_owned()),
        (None, Some(text)) => STANDARD.decode(text).map_err(|err| err.to_string())?.into(),
        _ => return Err("a body is needed, or bodyBase64, and not both".to_owned()),
    };
    let (code, version, language) = (line.code, line.version, line.language.into());
    let header = Header { code, version, language, ext, ..Header::default() };
    let mut send = Command::request(code, &[], body);
    send.header = header;
    let has_other =
        Send::of(&send.header).is_some_and(|send| send.topic() != line.topic.as_bytes());
    if has_other {
        let key = SendField::Topic.key(code).as_bytes();
        send.header.ext.set(Bytes::from_static(key), line.topic.into());
    }
    let signer = signer_of(&mut send, line.seal.as_deref(), own)?;
    validate::check(&send, "")?;
    let (due_ms, accepted_ms) = (line.due_ms, line.accepted_ms);
    let mut hold = hold::signed_record(
        &send,
        signer,
        &line.broker,
        due_ms,
        accepted_ms,
        line.client,
        line.ordered,
    );
    let last = Origin::new(id, accepted_ms, &hold.unique_key);
    let marks = line.marks.split(' ').filter(|mark| mark.starts_with(MARK)).chain([&*last.word]);
    let keys =
        marks.fold(hold.keys.to_vec(), |keys, mark| [&keys, &b" "[..], mark.as_bytes()].concat());
    hold.keys = keys.into();
    let origins = line.marks.split(' ').filter_map(Origin::read).chain([last]);
    Ok(Arrival { id: line.id, origins: origins.collect(), hold })
}

/// Who signs an imported send.
fn signer_of(
    send: &mut Command,
    legacy_seal: Option<&str>,
    own: Option<&Account>,
) -> Result<Signer, &'static str> {
    match seal::verify(send, legacy_seal, own) {
        Some(signer) => Ok(signer),
        None if own.is_none() && SignatureStatus::of(send).is_valid_on_4() => Ok(Signer::Sender),
        None => Err(
            "the proxy signs this message for its sender: only its time and broker may be edited, and \
                     the importing proxy needs the --access-key and secret of the exporting one",
        ),
    }
}

/// What no producer wrote among the keys.
fn marks(keys: &str) -> &str {
    keys.find(MARK).map_or("", |at| &keys[at..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intercept::half::keys_of_producer;

    fn held(body: &'static [u8]) -> Held {
        let number = |name: &'static str| (name, "3");
        let ext =
            [("a", "group"), ("b", "Orders"), ("i", "KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}A1\u{2}")];
        let ext = ext.into_iter().chain(["d", "e", "f", "g", "h"].map(number));
        let send = Command::request(310, &ext.collect::<Vec<_>>(), Bytes::from_static(body));
        let hold = hold::record(&send, "broker-a", 9_000, 5, "1.2.3.4:5".to_owned(), false);
        Held { id: TimerId(77), hold }
    }

    #[test]
    fn a_message_is_the_same_elsewhere_but_for_its_id_and_known_again() {
        for body in [&b"hello"[..], b"\xff\x00"] {
            let held = held(body);
            let mut line = Vec::new();
            write(&held, None, &mut line).unwrap();
            let there = read(&line, None, 0).unwrap();
            assert_eq!(there.id, message_id::short(77));
            assert_eq!(keys_of_producer(&there.hold.keys), b"k1 k2");
            let as_it_was = Hold { keys: held.hold.keys.clone(), ..there.hold.clone() };
            assert_eq!(as_it_was, held.hold);

            // And from there to a third one.
            let mut further = Vec::new();
            write(&Held { id: TimerId(3), hold: there.hold }, None, &mut further).unwrap();
            let further = read(&further, None, 0).unwrap();
            let words: Vec<_> = further.hold.keys.split(|byte| *byte == b' ').collect();
            assert!(there.origins[0].is(&held) && there.origins[0].is_among(&further.hold.keys));
            assert_eq!((further.origins.len(), &further.origins[0]), (2, &there.origins[0]));
            assert!(words.contains(&further.origins[1].word.as_bytes()));
        }
    }

    #[test]
    fn what_the_proxy_signs_for_a_sender_is_that_senders_message_still() {
        let dir = tempfile::tempdir().unwrap();
        let account = |secret: &str| {
            std::fs::write(dir.path().join("secret"), secret).unwrap();
            Account::read("timer-proxy", &dir.path().join("secret")).unwrap()
        };
        let (own, other) = (account("12345678"), account("87654321"));
        let mut held = held(b"x");
        let header = stored::decode(&held.hold.header).unwrap();
        held.hold.header = Signer::Proxy(crate::acl::Grant::for_operator()).encode(&header);
        let mut line = Vec::new();
        write(&held, Some(&own), &mut line).unwrap();
        let line = String::from_utf8(line).unwrap();
        let read = |line: &str, own| read(line.as_bytes(), own, 0).map(|one| one.hold.due_ms);
        assert_eq!(read(&line, Some(&own)), Ok(9_000));
        assert_eq!(read(&line.replace("9000", "9001"), Some(&own)), Ok(9_001));
        for (line, own) in [
            (line.replace("\"Orders\"", "\"Forbidden\""), Some(&own)),
            (line.replace("\"body\":\"x\"", "\"body\":\"y\""), Some(&own)),
            // The same concatenation of values, with another topic.
            (
                line.replace("\"group\"", "\"groupOr\"").replace("\"Orders\"", "\"ders\""),
                Some(&own),
            ),
            (line.replace("\"code\":310", "\"code\":320"), Some(&own)),
            (line.clone(), Some(&other)),
            (line, None),
        ] {
            assert!(read(&line, own).unwrap_err().contains("--access-key"));
        }
    }

    #[test]
    fn what_people_change_in_a_line_counts_and_what_makes_no_sense_is_said() {
        let mut line = Vec::new();
        write(&held(b"x"), None, &mut line).unwrap();
        let line = String::from_utf8(line).unwrap();
        let changed = |from: &str, to: &str| read(line.replacen(from, to, 1).as_bytes(), None, 0);
        let moved = changed("\"topic\":\"Orders\"", "\"topic\":\"New\"").unwrap();
        assert_eq!(moved.hold.lane.topic, "New");
        assert_eq!(changed("9000", "9001").unwrap().hold.due_ms, 9_001);
        for (from, to, why) in [
            ("\"dueMs\"", "\"due\"", "unknown field `due`"),
            ("9000", "\"soon\"", "expected i64"),
            ("9000", "1800000000", "a time in seconds"),
            ("9000", "1800000000000", "3660 days"),
            ("\"body\":\"x\"", "\"body\":\"x\",\"bodyBase64\":\"eA==\"", "not both"),
            ("\"e\":\"3\"", "\"e\":3", "e is no text"),
            ("\"e\":\"3\"", "\"e\":\"\"", "whole number"),
            ("\"Orders\"", "\"bad topic!\"", "is no topic"),
            ("\"Orders\"", &format!("\"{}\"", "t".repeat(200)), "200 characters"),
        ] {
            let said = changed(from, to).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
        assert!(read(&line.as_bytes()[..line.len() / 2], None, 0).is_err());
    }
}
