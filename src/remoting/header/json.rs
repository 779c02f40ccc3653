//! The JSON header format.
//!
//! Stock peers parse it with fastjson, which accepts alternative spellings of member names and
//! resolves references in values. The proxy and the broker must interpret a header identically, or
//! a message whose delay only the broker sees would be delivered early. Input on which fastjson
//! versions disagree is therefore rejected.

use std::borrow::Cow;
use std::io::Write;

use bytes::Bytes;

use super::{ExtCollector, ExtFields, Header, HeaderMember, static_letter_key};
use crate::remoting::json::{JsonError, Reader, Text, write_string};

/// For a duplicate member, fastjson 1.2.29 uses the last value, and 1.2.69 sometimes the last and
/// sometimes the first. A duplicate is accepted only if the choice makes no difference.
pub(super) fn decode(bytes: &Bytes) -> Result<Header, JsonError> {
    let (header, duplicate_at) = read(bytes, Occurrence::First)?;
    match duplicate_at {
        Some(at) if read(bytes, Occurrence::Last)?.0 != header => {
            Err(JsonError { at, expected: "the same value for a duplicate member" })
        }
        _ => Ok(header),
    }
}

/// Which occurrence of a duplicate member to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occurrence {
    First,
    Last,
}

/// Returns the header and the offset of the first duplicate member, if any.
fn read(bytes: &Bytes, occurrence: Occurrence) -> Result<(Header, Option<usize>), JsonError> {
    let mut header = Header::default();
    let mut reader = Reader::new(bytes);
    let mut seen = 0_u8;
    let mut duplicate_at = None;
    reader.object(|reader, key| {
        let name = key.bytes()?;
        let Some(member) = HeaderMember::from_name(&name) else {
            if is_directive(&name) || is_member_alias(&name) {
                return Err(JsonError { at: key.span().start, expected: "a member's exact name" });
            }
            read_value(bytes, reader)?;
            return Ok(());
        };
        if seen & member as u8 != 0 {
            duplicate_at.get_or_insert(key.span().start);
            if occurrence == Occurrence::First {
                read_value(bytes, reader)?;
                return Ok(());
            }
        }
        seen |= member as u8;
        match member {
            HeaderMember::Code => read_integer(reader, &mut header.code)?,
            HeaderMember::Language => {
                header.language = read_text(bytes, reader)?.unwrap_or_default()
            }
            HeaderMember::Version => read_integer(reader, &mut header.version)?,
            HeaderMember::Opaque => read_integer(reader, &mut header.opaque)?,
            HeaderMember::Flag => read_integer(reader, &mut header.flag)?,
            HeaderMember::Remark => header.remark = read_text(bytes, reader)?,
            HeaderMember::ExtFields => header.ext = read_ext(bytes, reader)?,
            HeaderMember::Format => reader.skip()?,
        }
        Ok::<(), JsonError>(())
    })?;
    reader.end()?;
    Ok((header, duplicate_at))
}

/// The member names, normalized as fastjson compares them.
const NORMALIZED_MEMBERS: [&str; 8] = [
    "code",
    "language",
    "version",
    "opaque",
    "flag",
    "remark",
    "extfields",
    "serializetypecurrentrpc",
];

/// Whether fastjson might match an unknown name to a member. It ignores case, `_` and `-`, and
/// 1.2.29 also folds a few non-ASCII letters to ASCII.
fn is_member_alias(name: &[u8]) -> bool {
    let name = String::from_utf8_lossy(name);
    let letters = name.chars().filter(|letter| !matches!(letter, '_' | '-'));
    let folded = letters.map(|letter| match letter {
        '\u{130}' | '\u{131}' => 'i',
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    });
    NORMALIZED_MEMBERS.iter().any(|member| folded.clone().eq(member.chars()))
}

/// Whether fastjson may treat this key as a directive, such as a class name (`@type`) or a
/// reference (`$ref`). No RocketMQ version uses such an ext field name, or an empty one.
fn is_directive(key: &[u8]) -> bool {
    matches!(key, [] | [b'@' | b'$', ..])
}

/// Parses the ext fields. All versions read them as a map, so the last duplicate wins.
fn read_ext(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<ExtFields, JsonError> {
    let mut ext = ExtCollector::default();
    if reader.null() {
        return Ok(ext.finish());
    }
    reader.object(|reader, key| {
        if is_directive(key.bytes()?.as_ref()) {
            return Err(JsonError { at: key.span().start, expected: "a valid ext field name" });
        }
        let value = read_text(bytes, reader)?;
        let name = ext_key(bytes, &key)?;
        match value {
            Some(value) => ext.set(name, value),
            None if ext.contains(&name) => {
                return Err(JsonError {
                    at: key.span().start,
                    expected: "a non-null value for a duplicate field",
                });
            }
            None => {}
        }
        Ok::<(), JsonError>(())
    })?;
    Ok(ext.finish())
}

fn ext_key(bytes: &Bytes, key: &Text<'_>) -> Result<Bytes, JsonError> {
    let letter = static_letter_key(&key.bytes()?);
    letter.map_or_else(|| unescape_shared(bytes, key), Ok)
}

#[inline]
fn read_text(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Option<Bytes>, JsonError> {
    read_value(bytes, reader)?.map(|text| unescape_shared(bytes, &text)).transpose()
}

/// Reads a value as text, rejecting nested directives that fastjson would resolve.
#[inline]
fn read_value<'a>(bytes: &Bytes, reader: &mut Reader<'a>) -> Result<Option<Text<'a>>, JsonError> {
    let value = reader.text()?;
    let plain = value.as_ref().filter(|text| text.quote().is_none());
    if let Some(range) = plain.map(Text::inner)
        && let Some(nested @ [b'{' | b'[', ..]) = bytes.get(range.clone())
    {
        let mut special = false;
        Reader::new(nested).keys(|key| {
            special |= !key.bytes().is_ok_and(|key| !matches!(key[..], [b'@' | b'$', ..]));
        })?;
        if special {
            return Err(JsonError { at: range.start, expected: "a value without references" });
        }
    }
    Ok(value)
}

/// Unescapes `text`. Without escapes, the result shares the memory of `bytes`.
#[inline]
fn unescape_shared(bytes: &Bytes, text: &Text<'_>) -> Result<Bytes, JsonError> {
    Ok(match text.bytes()? {
        Cow::Borrowed(_) => bytes.slice(text.inner()),
        Cow::Owned(unescaped) => Bytes::from(unescaped),
    })
}

/// Parses a quoted or unquoted integer into `member`. Null or an empty string leaves it unchanged.
/// An unquoted fraction is truncated. A quoted fraction, on which versions disagree, and an
/// exponent are errors.
fn read_integer(reader: &mut Reader<'_>, member: &mut i32) -> Result<(), JsonError> {
    let Some(text) = reader.text()? else {
        return Ok(());
    };
    let bytes = text.bytes()?;
    let whole = match text.quote() {
        None if !bytes.iter().any(|byte| matches!(byte, b'e' | b'E')) => {
            bytes.split(|byte| *byte == b'.').next().unwrap_or_default()
        }
        _ => &bytes,
    };
    if !whole.is_empty() {
        let number = std::str::from_utf8(whole).ok().and_then(|number| number.parse().ok());
        let at = text.span().start;
        *member = number.ok_or(JsonError { at, expected: "a 32-bit integer" })?;
    }
    Ok(())
}

/// Matches the Java encoder: members sorted by name, no nulls, no whitespace.
pub(super) fn encode(header: &Header, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"code\":");
    put_integer(header.code, out);
    if !header.ext.is_empty() {
        out.extend_from_slice(b",\"extFields\":");
        let mut separator = b'{';
        for (key, value) in header.ext.iter() {
            out.push(separator);
            write_string(key, out);
            out.push(b':');
            write_string(value, out);
            separator = b',';
        }
        out.push(b'}');
    }
    out.extend_from_slice(b",\"flag\":");
    put_integer(header.flag, out);
    if !header.language.is_empty() {
        out.extend_from_slice(b",\"language\":");
        write_string(&header.language, out);
    }
    out.extend_from_slice(b",\"opaque\":");
    put_integer(header.opaque, out);
    if let Some(remark) = &header.remark {
        out.extend_from_slice(b",\"remark\":");
        write_string(remark, out);
    }
    out.extend_from_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
    put_integer(header.version, out);
    out.push(b'}');
}

fn put_integer(value: i32, out: &mut Vec<u8>) {
    // Writing to a `Vec` cannot fail.
    drop(write!(out, "{value}"));
}
