//! JSON string escaping and unescaping, compatible with fastjson.

use super::JsonError;

/// Resolves the escapes that fastjson supports. `start` is the offset of `raw`, for errors.
pub(super) fn unescape(raw: &[u8], start: usize) -> Result<Vec<u8>, JsonError> {
    let mut out = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some(at) = memchr::memchr(b'\\', rest) {
        let bad =
            JsonError { at: start + (raw.len() - rest.len()) + at, expected: "a valid escape" };
        let (plain, escape) = rest.split_at(at);
        out.extend_from_slice(plain);
        let (&letter, tail) = escape.get(1..).and_then(<[u8]>::split_first).ok_or(bad)?;
        rest = tail;
        match letter {
            b'u' => rest = unescape_unicode(tail, &mut out).ok_or(bad)?,
            b'x' => {
                let (digits, tail) = tail.split_first_chunk::<2>().ok_or(bad)?;
                push_char(hex(digits).ok_or(bad)?, &mut out);
                rest = tail;
            }
            b'0'..=b'7' => out.push(letter - b'0'),
            b'b' => out.push(0x08),
            b't' => out.push(b'\t'),
            b'n' => out.push(b'\n'),
            b'v' => out.push(0x0b),
            b'f' | b'F' => out.push(0x0c),
            b'r' => out.push(b'\r'),
            b'"' | b'\'' | b'/' | b'\\' => out.push(letter),
            _ => return Err(bad),
        }
    }
    out.extend_from_slice(rest);
    Ok(out)
}

/// Decodes the digits after `\u`, plus a following low surrogate if there is one. Returns the
/// remaining input.
fn unescape_unicode<'a>(digits: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (unit, rest) = utf16_unit(digits)?;
    if let 0xd800..=0xdbff = unit
        && let Some((low @ 0xdc00..=0xdfff, rest)) = rest.strip_prefix(b"\\u").and_then(utf16_unit)
    {
        push_char(0x1_0000 + ((unit - 0xd800) << 10) + (low - 0xdc00), out);
        return Some(rest);
    }
    push_char(unit, out);
    Some(rest)
}

fn utf16_unit(digits: &[u8]) -> Option<(u32, &[u8])> {
    let (digits, rest) = digits.split_first_chunk::<4>()?;
    Some((hex(digits)?, rest))
}

fn hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |value, digit| Some(value * 16 + char::from(*digit).to_digit(16)?))
}

/// Appends a character. An unpaired surrogate becomes `?`, as in Java's UTF-8 encoder.
fn push_char(code: u32, out: &mut Vec<u8>) {
    let character = char::from_u32(code).unwrap_or('?');
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
}

/// Writes `bytes` as a JSON string exactly as fastjson 1.2.69 does: short escapes where JSON has
/// them, and uppercase `\uXXXX` for the other C0 and C1 controls, DEL, U+2028 and U+2029. Invalid
/// UTF-8 becomes U+FFFD, as it would on a Java peer.
pub fn write_string(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    if bytes.iter().all(|byte| byte.is_ascii() && !MAY_NEED_ESCAPE[usize::from(*byte)]) {
        out.extend_from_slice(bytes);
    } else {
        write_escaped(&String::from_utf8_lossy(bytes), out);
    }
    out.push(b'"');
}

fn write_escaped(text: &str, out: &mut Vec<u8>) {
    let mut rest = text;
    while let Some((at, special)) = next_special(rest) {
        let (plain, from) = rest.split_at(at);
        out.extend_from_slice(plain.as_bytes());
        let short = match special {
            '"' => Some(b'"'),
            '\\' => Some(b'\\'),
            '\u{8}' => Some(b'b'),
            '\t' => Some(b't'),
            '\n' => Some(b'n'),
            '\u{c}' => Some(b'f'),
            '\r' => Some(b'r'),
            _ => None,
        };
        match short {
            Some(letter) => out.extend_from_slice(&[b'\\', letter]),
            None => {
                out.extend_from_slice(b"\\u");
                for shift in [12, 8, 4, 0] {
                    let digit = char::from_digit((u32::from(special) >> shift) & 15, 16);
                    out.push(digit.map_or(b'0', |d| d.to_ascii_uppercase() as u8));
                }
            }
        }
        rest = from.get(special.len_utf8()..).unwrap_or_default();
    }
    out.extend_from_slice(rest.as_bytes());
}

/// Leading bytes of characters that may need escaping. 0xc2 starts the C1 controls and 0xe2 the two
/// line separators, but both also start ordinary characters.
const MAY_NEED_ESCAPE: [bool; 256] = {
    let mut special = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        special[byte] = matches!(byte, 0..=0x1f | 0x22 | 0x5c | 0x7f | 0xc2 | 0xe2);
        byte += 1;
    }
    special
};

/// Finds the first character that needs escaping.
fn next_special(text: &str) -> Option<(usize, char)> {
    let bytes = text.as_bytes();
    let mut from = 0;
    loop {
        let step =
            bytes.get(from..)?.iter().position(|byte| MAY_NEED_ESCAPE[usize::from(*byte)])?;
        let at = from + step;
        let character = text.get(at..)?.chars().next()?;
        match character {
            '\0'..='\u{1f}' | '"' | '\\' | '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' => {
                return Some((at, character));
            }
            _ => from = at + character.len_utf8(),
        }
    }
}
