//! The JSON form of one line of an export or backup file. Checks syntax and types only.

use std::borrow::Cow;
use std::fmt;

use anyhow::{anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_path_to_error::Segment;

use crate::clock::EpochMs;
use crate::util::text_file::HAS_NUL;

/// Bounds the memory that a line of many tiny entries takes once it is parsed.
pub(super) const MAX_MAP_ENTRIES: usize = 1 << 16;
/// Text of up to this size fits the line limit even if every byte needs a six-byte escape.
pub(super) const MAX_ESCAPED_BYTES: usize = 1 << 20;

/// Whether these strings are small, or are UTF-8 that takes no more space in JSON than in Base64.
pub(super) fn is_compact_text<'a, I: Iterator<Item = &'a [u8]>>(parts: impl Fn() -> I) -> bool {
    let len: usize = parts().map(<[u8]>::len).sum();
    let added_by_escape = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        ..b' ' => 5,
        _ => 0,
    };
    len <= MAX_ESCAPED_BYTES
        || (parts().all(|part| std::str::from_utf8(part).is_ok())
            && parts().flatten().map(added_by_escape).sum::<usize>() <= len / 3)
}

/// Every field that any kind of line can have, in the order written.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
    /// Backups only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) queue: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) due_ms: Option<EpochMs>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) accepted_ms: Option<EpochMs>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) broker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ordered: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) series: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) language: Option<String>,
    /// The ext fields of the send request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fields: Option<TextMap>,
    /// The stored header, if `language` and `fields` cannot hold it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) header_base64: Option<String>,
    /// Backups only, like `queue`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) properties: Option<TextMap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) body_base64: Option<String>,
    /// The marks that proxies have added to the keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) marks: Option<String>,
    /// How release 0.1.0 has sealed a message that the proxy signs. It is only read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) seal: Option<String>,
    /// The trailer of an export has only these two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) messages: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) complete: Option<bool>,
}

impl Line<'_> {
    pub(super) fn parse(text: &[u8]) -> anyhow::Result<Self> {
        parse_object(text)
    }

    /// Appends the line and its ending. Writes `body` in Base64, unless the line has it as text.
    pub(super) fn write(mut self, body: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        self.body_base64 = self.body.is_none().then(|| STANDARD.encode(body));
        serde_json::to_writer(&mut *out, &self)?;
        out.push(b'\n');
        Ok(())
    }
}

/// Parses a line that has one JSON object. Errors name the field.
pub(crate) fn parse_object<'a, T: Deserialize<'a>>(text: &'a [u8]) -> anyhow::Result<T> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
    let expected = "expected one JSON object per line";
    match text {
        _ if memchr::memchr(0, text).is_some() => {
            bail!("the text {HAS_NUL}: save the file in UTF-8")
        }
        [b'[', ..] => bail!("{expected}, found a JSON array: convert it with jq -c '.[]'"),
        [b'{'] => bail!("{expected}, found indented JSON: convert it with jq -c ."),
        [b'{', ..] => {}
        _ => bail!(expected),
    }
    let mut json = serde_json::Deserializer::from_slice(text);
    let line: Result<T, _> = serde_path_to_error::deserialize(&mut json).map_err(with_field_names);
    let line = line.and_then(|line| json.end().map(|()| line).map_err(|err| err.to_string()));
    line.map_err(|err| {
        if std::str::from_utf8(text).is_err_and(|err| err.error_len().is_some()) {
            return anyhow!("the text is not UTF-8: save the file in UTF-8");
        }
        // The parser sees a single line, so its line number would mislead.
        anyhow!(err.replace(" at line 1 column ", " at character "))
    })
}

fn with_field_names(err: serde_path_to_error::Error<serde_json::Error>) -> String {
    let fields = err.path().iter().filter(|it| matches!(it, Segment::Map { .. }));
    fields.map(ToString::to_string).chain([err.inner().to_string()]).collect::<Vec<_>>().join(": ")
}

/// A JSON object of strings, in order. Invalid UTF-8 is written as U+FFFD, as a broker reads it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TextMap(pub(super) Vec<(Bytes, Bytes)>);

impl Serialize for TextMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = String::from_utf8_lossy;
        serializer.collect_map(self.0.iter().map(|(name, value)| (text(name), text(value))))
    }
}

impl<'de> Deserialize<'de> for TextMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(TextMapVisitor)
    }
}

struct TextMapVisitor;

impl<'de> Visitor<'de> for TextMapVisitor {
    type Value = TextMap;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<TextMap, A::Error> {
        let mut entries = Vec::with_capacity(16);
        while let Some((name, value)) = map.next_entry::<String, String>()? {
            if entries.len() == MAX_MAP_ENTRIES {
                return Err(Error::custom(format_args!("more than {MAX_MAP_ENTRIES} entries")));
            }
            entries.push((name.into(), value.into()));
        }
        Ok(TextMap(entries))
    }
}
