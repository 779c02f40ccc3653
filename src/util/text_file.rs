//! Reads user-edited text files in their common encodings and line endings.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Reads a file of at most `max_bytes`.
pub(crate) fn read_limited(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::other(format!("file is larger than {} KiB", max_bytes >> 10)));
    }
    Ok(bytes)
}

/// Accepts UTF-8 and UTF-16, with or without a byte order mark.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    match bytes {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(invalid("the text is UTF-32")),
        [0xFF, 0xFE, text @ ..] | text @ [1..=0x7F, 0, ..] => utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] | text @ [0, 1..=0x7F, ..] => utf16(text, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, text @ ..] | text => utf8(text),
    }
}

/// Like [`decode`], but converts line endings to LF. Also strips byte order marks from the start of
/// each line, where concatenating files leaves them.
pub(crate) fn decode_lines(bytes: &[u8]) -> io::Result<String> {
    let text = decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    if let Some(line) = text.lines().position(|line| line.contains('\0')) {
        let line = line + 1;
        return Err(invalid(&format!("line {line} has a NUL character, so it may be UTF-16")));
    }
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect())
}

/// Removes one pair of enclosing quotes.
pub(crate) fn unquote(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

fn utf8(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|err| {
        let line = bytes[..err.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(&format!("line {line} is not UTF-8"))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Cow<'_, str>> {
    let (pairs, rest) = bytes.as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
    match text {
        Ok(text) if rest.is_empty() => Ok(text.into()),
        _ => Err(invalid("the text starts as UTF-16, but is not valid UTF-16")),
    }
}

fn invalid(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{cause}; save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn reads_utf8_and_utf16_with_or_without_a_byte_order_mark() {
        for text in ["", "a", "key-订单-🚀\r\n"] {
            for saved in [text.to_owned(), format!("\u{feff}{text}")] {
                assert_eq!(decode(saved.as_bytes()).unwrap(), text);
                assert_eq!(decode(&utf16(&saved, u16::to_le_bytes)).unwrap(), text);
                assert_eq!(decode(&utf16(&saved, u16::to_be_bytes)).unwrap(), text);
            }
        }
    }

    #[test]
    fn normalizes_line_ends_and_joined_files() {
        assert_eq!(decode_lines("a\r\n\u{feff}b\rc\n\nd".as_bytes()).unwrap(), "a\nb\nc\n\nd");
    }

    #[test]
    fn errors_name_the_cause_and_the_remedy() {
        for (bytes, cause) in [
            (&b"a\n\xB6\xA9\xB5\xA5"[..], "line 2 is not UTF-8"),
            (b"\xFF\xFE\0\0a\0\0\0", "UTF-32"),
            (b"\xFF\xFEa\0b", "not valid UTF-16"),
            (b"\xFF\xFE\x00\xD8a\0", "not valid UTF-16"),
            (b"one\nt\0w\0o\0", "line 2 has a NUL"),
        ] {
            let error = decode_lines(bytes).unwrap_err().to_string();
            assert!(error.contains(cause) && error.ends_with("as UTF-8"), "{error}");
        }
    }

    #[test]
    fn removes_only_matching_quotes() {
        assert_eq!(["\"a\"", "'a'", "\"a'", "\""].map(unquote), ["a", "a", "\"a'", "\""]);
    }
}
