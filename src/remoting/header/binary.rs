//! The binary (`ROCKETMQ`) header format.
//!
//! ```text
//! i16 code │ u8 language │ i16 version │ i32 opaque │ i32 flag │ i32 + n remark
//! │ i32 length of ext │ (i16 + n key │ i32 + n value)*
//! ```

use bytes::Bytes;

use super::{ExtCollector, ExtFields, Header};

/// Language names by their code.
const LANGUAGES: [&[u8]; 14] = [
    b"JAVA", b"CPP", b"DOTNET", b"PYTHON", b"DELPHI", b"ERLANG", b"RUBY", b"OTHER", b"HTTP", b"GO",
    b"PHP", b"OMS", b"RUST", b"NODE_JS",
];
/// The code of `OTHER`, used for unknown language names.
const OTHER: u8 = 7;

/// A field of a binary header is truncated or has a negative length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{what} at byte {at} is out of bounds")]
pub(super) struct BinaryError {
    what: &'static str,
    at: usize,
}

pub(super) fn decode(bytes: &Bytes) -> Result<Header, BinaryError> {
    let mut reader = BinaryReader { bytes, at: 0 };
    let code = i32::from(reader.i16("code")?);
    let language = language_name(reader.u8("language")?);
    let version = i32::from(reader.i16("version")?);
    let opaque = reader.i32("opaque")?;
    let flag = reader.i32("flag")?;
    let remark = reader.long_bytes("remark")?;
    Ok(Header {
        code,
        language,
        version,
        opaque,
        flag,
        remark: (!remark.is_empty()).then_some(remark),
        ext: read_ext(&mut reader)?,
    })
}

/// Java treats a negative length as "no fields" and ignores any bytes after the fields.
fn read_ext(reader: &mut BinaryReader<'_>) -> Result<ExtFields, BinaryError> {
    let length = reader.i32("ext length")?;
    let Ok(length) = usize::try_from(length) else {
        return Ok(ExtFields::default());
    };
    let fields = reader.take(length, "ext")?;
    let mut reader = BinaryReader { bytes: &fields, at: 0 };
    let mut ext = ExtCollector::default();
    while reader.at < fields.len() {
        let key = reader.short_bytes("ext key")?;
        let value = reader.long_bytes("ext value")?;
        ext.set(key, value);
    }
    Ok(ext.finish())
}

pub(super) fn encode(header: &Header, out: &mut Vec<u8>) {
    out.extend_from_slice(&(header.code as i16).to_be_bytes());
    out.push(language_code(&header.language));
    out.extend_from_slice(&(header.version as i16).to_be_bytes());
    out.extend_from_slice(&header.opaque.to_be_bytes());
    out.extend_from_slice(&header.flag.to_be_bytes());
    put_long_bytes(header.remark.as_deref().unwrap_or_default(), out);
    let length_at = out.len();
    out.extend_from_slice(&[0; 4]);
    for (key, value) in header.ext.iter() {
        let Ok(key_len) = i16::try_from(key.len()) else {
            continue;
        };
        out.extend_from_slice(&key_len.to_be_bytes());
        out.extend_from_slice(key);
        put_long_bytes(value, out);
    }
    let length = length_field(out.len() - length_at - 4);
    if let Some(target) = out.get_mut(length_at..).and_then(<[u8]>::first_chunk_mut) {
        *target = length;
    }
}

fn put_long_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&length_field(bytes.len()));
    out.extend_from_slice(bytes);
}

/// Saturates: a length of 2^31 or more also exceeds the frame limit, so it is never sent.
fn length_field(length: usize) -> [u8; 4] {
    i32::try_from(length).unwrap_or(i32::MAX).to_be_bytes()
}

/// The name for a language code. An unknown code is written in decimal.
fn language_name(code: u8) -> Bytes {
    match LANGUAGES.get(usize::from(code)) {
        Some(name) => Bytes::from_static(name),
        None => Bytes::from(code.to_string()),
    }
}

/// The code for a language name. An absent name means `JAVA` (0).
fn language_code(name: &[u8]) -> u8 {
    if name.is_empty() {
        return 0;
    }
    let known = (0..).zip(LANGUAGES).find(|(_, known)| *known == name);
    let code = known.map(|(code, _)| code);
    let decimal = || std::str::from_utf8(name).ok()?.parse().ok();
    code.or_else(decimal).unwrap_or(OTHER)
}

struct BinaryReader<'a> {
    bytes: &'a Bytes,
    at: usize,
}

impl BinaryReader<'_> {
    fn take(&mut self, length: usize, what: &'static str) -> Result<Bytes, BinaryError> {
        let end = self.at.checked_add(length);
        let end = end.filter(|end| *end <= self.bytes.len());
        let end = end.ok_or(BinaryError { what, at: self.at })?;
        let taken = self.bytes.slice(self.at..end);
        self.at = end;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], BinaryError> {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let array = rest.first_chunk().ok_or(BinaryError { what, at: self.at })?;
        self.at += N;
        Ok(*array)
    }

    fn u8(&mut self, what: &'static str) -> Result<u8, BinaryError> {
        self.array(what).map(u8::from_be_bytes)
    }

    fn i16(&mut self, what: &'static str) -> Result<i16, BinaryError> {
        self.array(what).map(i16::from_be_bytes)
    }

    fn i32(&mut self, what: &'static str) -> Result<i32, BinaryError> {
        self.array(what).map(i32::from_be_bytes)
    }

    fn short_bytes(&mut self, what: &'static str) -> Result<Bytes, BinaryError> {
        let at = self.at;
        let length = self.i16(what)?;
        let length = usize::try_from(length).map_err(|_| BinaryError { what, at })?;
        self.take(length, what)
    }

    fn long_bytes(&mut self, what: &'static str) -> Result<Bytes, BinaryError> {
        let at = self.at;
        let length = self.i32(what)?;
        let length = usize::try_from(length).map_err(|_| BinaryError { what, at })?;
        self.take(length, what)
    }
}
