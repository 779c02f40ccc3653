//! Reads user-edited text files: UTF-8, or UTF-16 with a byte order mark, with any line ending.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// Why text has a NUL, as a predicate for a line.
pub(crate) const HAS_NUL: &str =
    "has a NUL character, so it may be binary, UTF-32, or UTF-16 without a byte order mark";

/// Reads a file of at most `max_bytes`.
pub(crate) fn read_limited(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        return Err(io::Error::other(format!("file is larger than {} KiB", max_bytes >> 10)));
    }
    Ok(bytes)
}

pub(crate) fn is_utf16(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != UTF_8)
}

/// Fails, and names the line, unless all of `bytes` is text.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    reject_nul(&text)?;
    match text.find(char::REPLACEMENT_CHARACTER) {
        Some(at) if is_malformed => Err(invalid(&text, at, &format!("is not {}", encoding.name()))),
        _ => Ok(text),
    }
}

/// Like [`decode`], but converts line endings to LF. Also strips byte order marks from the start of
/// each line, where concatenating files leaves them.
pub(crate) fn decode_lines(bytes: &[u8]) -> io::Result<String> {
    let text = decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect())
}

/// For formats whose comments may be in a legacy encoding such as GBK. Undecodable bytes become
/// U+FFFD, so the caller must reject a value that has one.
pub(crate) fn decode_lossy(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, ..) = UTF_8.decode(bytes);
    reject_nul(&text)?;
    Ok(text)
}

/// Removes one pair of enclosing quotes.
pub(crate) fn unquote(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

fn reject_nul(text: &str) -> io::Result<()> {
    text.find('\0').map_or(Ok(()), |at| Err(invalid(text, at, HAS_NUL)))
}

fn invalid(text: &str, at: usize, cause: &str) -> io::Error {
    let line = text[..at].split('\n').count();
    let message = format!("line {line} {cause}; save the file as UTF-8");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn reads_utf8_and_utf16_with_a_byte_order_mark() {
        for text in ["", "a", "key-订单-🚀-\u{fffd}\r\n"] {
            let marked = format!("\u{feff}{text}");
            assert_eq!(decode(text.as_bytes()).unwrap(), text);
            assert_eq!(decode(marked.as_bytes()).unwrap(), text);
            assert_eq!(decode(&utf16(&marked, u16::to_le_bytes)).unwrap(), text);
            assert_eq!(decode(&utf16(&marked, u16::to_be_bytes)).unwrap(), text);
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
            (b"\xFF\xFEa\0b", "line 1 is not UTF-16"),
            (b"a\0\xA2\x8B", "UTF-16 without a byte order mark"),
            (b"\xEF\xBB\xBFa\n\xE9", "line 2 is not UTF-8"),
            (b"\xFF\xFE\x00\xD8a\0", "line 1 is not UTF-16"),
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
