//! Fast prefilters on raw headers, so that ordinary traffic is relayed without being parsed.
//!
//! A positive result is confirmed by a full parse. JSON escapes that could hide a name
//! (`\u0044ELAY`) count as positive. A false positive only costs a parse, but a false negative
//! would deliver a message early and must never happen.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::frame::SerializeType;
use super::json::skip_whitespace;
use super::properties::NAME_END;

/// The substring common to all delay property names.
static DELAY_STEM: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("DEL"));
/// The rest of each name after the stem.
const DELAY_SUFFIXES: [&[u8]; 6] = [
    b"AY",       // DELAY
    b"IVERTIME", // __STARTDELIVERTIME
    b"IVER_MS",  // TIMER_DELIVER_MS
    b"AY_SEC",   // TIMER_DELAY_SEC
    b"AY_MS",    // TIMER_DELAY_MS
    b"_UNIQKEY", // TIMER_DEL_UNIQKEY, which cancels another message
];

/// The prefix of the properties of named and expiring messages, and the rest of each name.
static SCHEDULE_STEM: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("SCHEDULE_"));
const SCHEDULE_SUFFIXES: [&[u8]; 4] = [b"NAME", b"MODE", b"EXPIRE_MS", b"REPEAT"];

/// The property that marks a half message.
static HALF_MARKER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("TRAN_MSG"));
/// A field that only END_TRANSACTION has.
static END_TRANSACTION_MARKER: LazyLock<Finder<'static>> =
    LazyLock::new(|| Finder::new("commitOrRollback"));
static JSON_CODE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("code"));
static JSON_BATCH: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("batch"));
/// The first two bytes of a binary header with code 320 (SEND_BATCH_MESSAGE).
const BATCH_CODE: [u8; 2] = 320u16.to_be_bytes();
/// Both names of the batch field in a binary header: key length, key, and the length of `true`.
static BINARY_BATCH: LazyLock<[Finder<'static>; 2]> =
    LazyLock::new(|| [Finder::new(b"\0\x01m\0\0\0\x04"), Finder::new(b"\0\x05batch\0\0\0\x04")]);

/// Whether a header may contain a delay property.
pub fn may_ask_for_delay(serialize: SerializeType, header: &[u8]) -> bool {
    match serialize {
        SerializeType::Json => has_delay_name(header, true) || may_have_escaped_name(header),
        SerializeType::RocketMq => has_delay_name(header, false),
    }
}

/// Whether a header may be a batch send (code 320, or `m`/`batch` true), whose delay properties are
/// in the body.
pub fn may_be_batch(serialize: SerializeType, header: &[u8]) -> bool {
    match serialize {
        SerializeType::Json => is_json_batch(header) || may_have_escaped_name(header),
        SerializeType::RocketMq => {
            header.starts_with(&BATCH_CODE)
                || BINARY_BATCH.iter().any(|key| {
                    key.find_iter(header)
                        .any(|at| starts_with_true(after(header, at + key.needle().len())))
                })
        }
    }
}

/// Whether `matches` accepts the name of a property, as stock clients encode it. It also gets words
/// that are no names.
pub(crate) fn any_property_name(
    serialize: SerializeType,
    header: &[u8],
    matches: impl Fn(&[u8]) -> bool,
) -> bool {
    static ESCAPED_END: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\\u0001"));
    let word_before = |end: usize| {
        let is_separator = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\');
        header.get(..end).and_then(|it| it.rsplit(is_separator).next()).unwrap_or_default()
    };
    match serialize {
        SerializeType::Json => ESCAPED_END
            .find_iter(header)
            .map(word_before)
            .any(|word| matches(word.strip_prefix(b"u0002").unwrap_or(word))),
        // The first name follows a length, whose last byte can be a letter.
        SerializeType::RocketMq => memchr::memchr_iter(NAME_END, header)
            .map(word_before)
            .any(|word| matches(word) || matches(after(word, 1))),
    }
}

/// Whether a send may be a half message. A false negative costs an extra broker request at commit
/// time.
pub fn may_be_half(header: &[u8]) -> bool {
    HALF_MARKER.find(header).is_some()
}

/// The unique key in a raw header, if it is alphanumeric as those of stock clients are. Any other
/// result merely fails to match the commit, which then costs a fetch.
pub(crate) fn unique_key(header: &[u8]) -> Option<&[u8]> {
    static NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("UNIQ_KEY"));
    let rest = after(header, NAME.find(header)? + NAME.needle().len());
    let value = rest.strip_prefix(&[NAME_END]).or_else(|| rest.strip_prefix(b"\\u0001"))?;
    value.split(|byte| !byte.is_ascii_alphanumeric()).next()
}

/// Whether a header may be END_TRANSACTION. Used when its code is not in the usual format.
pub(crate) fn may_end_transaction(header: &[u8]) -> bool {
    END_TRANSACTION_MARKER.find(header).is_some()
}

/// Whether a batch body contains the name of a delay property.
pub fn body_names_a_delay(body: &[u8]) -> bool {
    has_delay_name(body, false)
}

/// Whether a property string may have a property of named and expiring messages.
pub(crate) fn may_have_schedule(properties: &[u8]) -> bool {
    has_name(&SCHEDULE_STEM, &SCHEDULE_SUFFIXES, properties, false)
}

/// Whether `bytes` contain the name of a property that can make the proxy hold a message.
fn has_delay_name(bytes: &[u8], json: bool) -> bool {
    has_name(&DELAY_STEM, &DELAY_SUFFIXES, bytes, json)
        || has_name(&SCHEDULE_STEM, &SCHEDULE_SUFFIXES, bytes, json)
}

/// The name must be followed by the name separator, which may be escaped in JSON.
fn has_name(stem: &Finder<'_>, suffixes: &[&[u8]], bytes: &[u8], json: bool) -> bool {
    stem.find_iter(bytes).any(|at| {
        let rest = after(bytes, at + stem.needle().len());
        suffixes.iter().any(|ending| {
            let next = rest.strip_prefix(*ending).and_then(<[u8]>::first);
            next.is_some_and(|byte| *byte == NAME_END || (json && *byte == b'\\'))
        })
    })
}

/// Whether a JSON header may have code 320 or a true batch field. Only these keys are checked, so
/// that `true` in a property such as `WAIT` does not match every send.
fn is_json_batch(json: &[u8]) -> bool {
    let is_value = |key_end: usize, accepts: fn(&[u8]) -> bool| match value_of(after(json, key_end))
    {
        KeyValue::Found(value) => accepts(value),
        KeyValue::NotAKey => false,
        KeyValue::Unknown => true,
    };
    JSON_CODE.find_iter(json).any(|at| is_value(at + JSON_CODE.needle().len(), is_320))
        || memchr::memchr_iter(b'm', json).any(|at| is_value(at + 1, starts_with_true))
        || JSON_BATCH
            .find_iter(json)
            .any(|at| is_value(at + JSON_BATCH.needle().len(), starts_with_true))
}

/// What follows a possible key.
enum KeyValue<'a> {
    /// The key's value, without its opening quote.
    Found(&'a [u8]),
    NotAKey,
    /// A comment, which fastjson skips, so any value may follow.
    Unknown,
}

fn value_of(after_key: &[u8]) -> KeyValue<'_> {
    let after_key = match after_key {
        [b'"' | b'\'', rest @ ..] => rest,
        bare => bare,
    };
    let value = match skip_whitespace(after_key) {
        [b':', value @ ..] => skip_whitespace(value),
        [b'/', ..] => return KeyValue::Unknown,
        _ => return KeyValue::NotAKey,
    };
    match value {
        [b'"' | b'\'', value @ ..] => KeyValue::Found(value),
        [b'/', ..] => KeyValue::Unknown,
        value => KeyValue::Found(value),
    }
}

fn starts_with_true(value: &[u8]) -> bool {
    value.first_chunk::<4>().is_some_and(|word| word.eq_ignore_ascii_case(b"true"))
}

fn is_320(value: &[u8]) -> bool {
    let unsigned = value.strip_prefix(b"+").unwrap_or(value);
    let zeros = unsigned.iter().position(|byte| *byte != b'0');
    match after(unsigned, zeros.unwrap_or_default()) {
        [b'3', b'2', b'0', next @ ..] => !next.first().is_some_and(u8::is_ascii_digit),
        _ => false,
    }
}

fn after(bytes: &[u8], at: usize) -> &[u8] {
    bytes.get(at..).unwrap_or_default()
}

/// Whether an escape may encode a letter, a digit or `_`. No known encoder does that: they only
/// escape quotes, control characters and non-ASCII text.
fn may_have_escaped_name(json: &[u8]) -> bool {
    memchr::memchr_iter(b'\\', json).any(|at| match after(json, at + 1) {
        [b'u', digits @ ..] => may_encode_name_char(digits),
        [b'"' | b'\'' | b'/' | b'\\' | b'b' | b't' | b'n' | b'v' | b'f' | b'F' | b'r', ..] => false,
        [b'0'..=b'7', ..] => false,
        _ => true,
    })
}

/// Whether the digits of a `\u` escape may encode a letter, a digit or `_`, all of which are
/// between U+0030 and U+007A. A malformed escape also matches, because a peer might accept it.
fn may_encode_name_char(digits: &[u8]) -> bool {
    match digits {
        [b'0', b'0', high, low, ..] => {
            !matches!(high, b'0'..=b'2' | b'8' | b'9' | b'a'..=b'f' | b'A'..=b'F')
                || !low.is_ascii_hexdigit()
        }
        [a, b, c, d, ..] => ![a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()),
        _ => true,
    }
}

#[cfg(test)]
mod tests;
