//! Fast path for JSON headers as Java clients write them: no whitespace, double quotes, no
//! duplicate members, and only the escapes that properties need. It covers nearly all sends and
//! takes a fraction of the time of the general parser, [`super::json`].

use bytes::Bytes;

use super::{ExtCollector, ExtFields, Header, HeaderMember, static_letter_key};
use crate::remoting::byte_search::first_of;

/// Returns the same header as [`super::json`], or `None` if the input needs the general parser.
pub(super) fn decode(bytes: &Bytes) -> Option<Header> {
    let mut reader = FastReader { text: bytes, at: 0 };
    let mut header = Header::default();
    let mut seen = 0;
    reader.eat(b'{')?;
    loop {
        let member = HeaderMember::from_name(reader.key()?)?;
        if seen & member as u8 != 0 {
            return None;
        }
        seen |= member as u8;
        match member {
            HeaderMember::Code => header.code = reader.integer()?,
            HeaderMember::Language => header.language = reader.text()?,
            HeaderMember::Version => header.version = reader.integer()?,
            HeaderMember::Opaque => header.opaque = reader.integer()?,
            HeaderMember::Flag => header.flag = reader.integer()?,
            HeaderMember::Remark => header.remark = Some(reader.text()?),
            HeaderMember::ExtFields => header.ext = reader.ext()?,
            HeaderMember::Format => drop(reader.text()?),
        }
        if reader.eat_separator()? {
            return (reader.at == bytes.len()).then_some(header);
        }
    }
}

struct FastReader<'a> {
    text: &'a Bytes,
    at: usize,
}

impl<'a> FastReader<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn eat(&mut self, byte: u8) -> Option<()> {
        let is_next = self.text.get(self.at) == Some(&byte);
        self.at += 1;
        is_next.then_some(())
    }

    /// Consumes a `,` or `}` and returns whether it ended the object.
    fn eat_separator(&mut self) -> Option<bool> {
        let next = self.text.get(self.at)?;
        self.at += 1;
        matches!(next, b'}' | b',').then_some(*next == b'}')
    }

    fn key(&mut self) -> Option<&'a [u8]> {
        self.eat(b'"')?;
        let rest = self.rest();
        let (key, after) = rest.split_at_checked(first_of(b'"', b'\\', rest)?)?;
        self.at += key.len() + 2;
        after.starts_with(b"\":").then_some(key)
    }

    fn integer(&mut self) -> Option<i32> {
        let number = self.rest();
        let number = number.get(..number.iter().position(|byte| matches!(byte, b',' | b'}'))?)?;
        self.at += number.len();
        std::str::from_utf8(number).ok()?.parse().ok()
    }

    fn text(&mut self) -> Option<Bytes> {
        self.eat(b'"')?;
        let start = self.at;
        self.at += first_of(b'"', b'\\', self.rest())?;
        if self.rest().first() != Some(&b'"') {
            return self.read_escaped(start);
        }
        self.at += 1;
        Some(self.text.slice(start..self.at - 1))
    }

    /// Finishes the string that began at `start`, after reaching its first escape.
    fn read_escaped(&mut self, start: usize) -> Option<Bytes> {
        let mut out = Vec::with_capacity(256);
        out.extend_from_slice(self.text.get(start..self.at)?);
        loop {
            match *self.rest() {
                [b'"', ..] => {
                    self.at += 1;
                    return Some(out.into());
                }
                [b'\\', b'u', b'0', b'0', b'0', digit @ b'0'..=b'9', ..] => {
                    out.push(digit - b'0');
                    self.at += 6;
                }
                [b'\\', same @ (b'"' | b'\\' | b'/'), ..] => {
                    out.push(same);
                    self.at += 2;
                }
                _ => return None,
            }
            let rest = self.rest();
            let plain = rest.get(..first_of(b'"', b'\\', rest)?)?;
            out.extend_from_slice(plain);
            self.at += plain.len();
        }
    }

    fn ext(&mut self) -> Option<ExtFields> {
        let mut ext = ExtCollector::default();
        self.eat(b'{')?;
        loop {
            let start = self.at + 1;
            let key = match self.key()? {
                // Reserved by fastjson; see `super::json`.
                [] | [b'@' | b'$', ..] => return None,
                key => static_letter_key(key)
                    .unwrap_or_else(|| self.text.slice(start..start + key.len())),
            };
            ext.set(key, self.text()?);
            if self.eat_separator()? {
                return Some(ext.finish());
            }
        }
    }
}
