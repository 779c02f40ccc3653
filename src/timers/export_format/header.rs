//! Encodes and decodes the send header of an export line.
//!
//! JSON text cannot represent invalid UTF-8, and escaping many control characters can exceed the
//! line limit. Such a header is written in Base64, in addition to the text or in place of it.

use std::collections::{HashMap, VecDeque};

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::json::{Line, MAX_MAP_ENTRIES, TextMap, is_compact_text};
use crate::remoting::header::Header;
use crate::remoting::stored;

/// Sets the fields of a line that describe the header.
pub(super) fn add_to(line: Line<'_>, header: Header) -> Line<'_> {
    let parts = || {
        let fields = header.ext.iter().flat_map(|(name, value)| [&name[..], &value[..]]);
        fields.chain([&header.language[..]])
    };
    let has_text = header.ext.len() <= MAX_MAP_ENTRIES && is_compact_text(parts);
    let is_binary = |part: &[u8]| !part.is_ascii() && std::str::from_utf8(part).is_err();
    let has_bytes = !has_text || parts().any(is_binary);
    Line {
        code: Some(header.code),
        version: Some(header.version),
        language: has_text.then(|| String::from_utf8_lossy(&header.language).into_owned()),
        header_base64: has_bytes.then(|| STANDARD.encode(stored::encode(&header))),
        fields: has_text.then(|| TextMap(header.ext.into_vec())),
        ..line
    }
}

/// Takes the header from a line. Text that has been edited takes precedence over the Base64 form.
pub(super) fn from_line(line: &mut Line<'_>) -> anyhow::Result<Header> {
    let code = line.code.context("missing field `code`")?;
    let exact = line.header_base64.take().map(|text| decode(&text)).transpose();
    let exact = exact.map_err(|cause| anyhow!("headerBase64: {cause}"))?;
    let header = match (line.fields.take(), exact) {
        (None, None) => bail!("missing field `fields`"),
        (None, Some(exact)) => exact,
        (Some(TextMap(mut fields)), exact) => {
            let mut language = Bytes::from(line.language.take().unwrap_or_default());
            if let Some(exact) = exact {
                restore_fields(&mut fields, &exact);
                if as_text(&exact.language) == language {
                    language = exact.language;
                }
            }
            Header { language, ext: fields.into_iter().collect(), ..Header::default() }
        }
    };
    Ok(Header { code, version: line.version.unwrap_or_default(), ..header })
}

fn decode(text: &str) -> anyhow::Result<Header> {
    Ok(stored::decode(&STANDARD.decode(text)?.into())?)
}

/// Restores the original bytes of each field that has not been edited.
fn restore_fields(fields: &mut [(Bytes, Bytes)], exact: &Header) {
    // Different bytes can have the same text.
    let mut originals = HashMap::<_, VecDeque<_>>::new();
    for (name, value) in exact.ext.iter() {
        let same_text = originals.entry((as_text(name), as_text(value))).or_default();
        same_text.push_back((name.clone(), value.clone()));
    }
    for field in fields {
        if let Some(original) = originals.get_mut(field).and_then(VecDeque::pop_front) {
            *field = original;
        }
    }
}

/// Replaces invalid UTF-8, as writing a line does.
pub(super) fn as_text(bytes: &[u8]) -> Bytes {
    String::from_utf8_lossy(bytes).into_owned().into()
}
