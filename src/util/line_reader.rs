//! Reads an export or a backup line by line, in bounded memory.

use std::io::{self, BufRead, BufReader, Chain, Cursor, ErrorKind, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};
use memchr::memchr2;

use super::text_file::is_utf16;

/// The longest line, without its ending. Export writes a body in at most twice its size, so this
/// leaves ample space for a message of 16 MiB, the default frame limit.
pub(crate) const MAX_LINE_BYTES: usize = 96 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
/// The `>` of Windows PowerShell reads a program's output in a legacy encoding, and writes UTF-16.
pub(crate) const NON_ASCII_UTF16: &str = "the file is UTF-16 and has non-ASCII text, which \
    PowerShell's > may have changed; check that text and save the file as UTF-8, or export again";

/// The bytes that were read to look for a byte order mark, and the rest.
type Peeked<R> = Chain<Cursor<Vec<u8>>, R>;

/// Splits input at LF, CRLF or CR. Invalid UTF-8 is passed on, for the parser to reject its line.
pub(crate) struct LineReader<R: Read> {
    input: BufReader<DecodeReaderBytes<Peeked<R>, Vec<u8>>>,
    is_utf16: bool,
    line: Vec<u8>,
    number: usize,
    /// The previous line ended with CR, so an LF that follows belongs to it.
    after_cr: bool,
}

impl<R: Read> LineReader<R> {
    pub(crate) fn new(mut input: R) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(2).read_to_end(&mut start)?;
        let is_utf16 = is_utf16(&start);
        let input = Cursor::new(start).chain(input);
        let input = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(input);
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Ok(Self { input, is_utf16, line: Vec::new(), number: 0, after_cr: false })
    }

    /// The next line that is not blank, trimmed, with its 1-based number.
    ///
    /// Over-long lines and non-ASCII text in UTF-16 are [`ErrorKind::InvalidData`] errors that name
    /// the line. Stop reading after any error.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<(usize, &[u8])>> {
        while self.read_line()? {
            if self.is_utf16 && !trim(&self.line).is_ascii() {
                return Err(self.invalid(NON_ASCII_UTF16));
            }
            if !trim(&self.line).is_empty() {
                return Ok(Some((self.number, trim(&self.line))));
            }
        }
        Ok(None)
    }

    /// Fills `self.line`. Returns `false` at the end of the input.
    fn read_line(&mut self) -> io::Result<bool> {
        self.line.clear();
        self.number += 1;
        loop {
            let buffer = match self.input.fill_buf() {
                Ok([]) => return Ok(!self.line.is_empty()),
                Ok(buffer) => buffer,
                Err(err) if err.kind() == ErrorKind::Interrupted => continue,
                Err(err) => return Err(err),
            };
            if std::mem::take(&mut self.after_cr) && buffer.starts_with(b"\n") {
                self.input.consume(1);
                continue;
            }
            let len = memchr2(b'\n', b'\r', buffer).unwrap_or(buffer.len());
            if self.line.len() + len > MAX_LINE_BYTES {
                let limit = MAX_LINE_BYTES >> 20;
                return Err(self.invalid(&format!("longer than the limit of {limit} MiB")));
            }
            let (content, rest) = buffer.split_at(len);
            let ending = rest.first().copied();
            self.line.extend_from_slice(content);
            self.input.consume(len + usize::from(ending.is_some()));
            if let Some(ending) = ending {
                self.after_cr = ending == b'\r';
                return Ok(true);
            }
        }
    }

    fn invalid(&self, reason: &str) -> io::Error {
        io::Error::new(ErrorKind::InvalidData, format!("line {}: {reason}", self.number))
    }
}

/// Concatenated files can have a byte order mark on any line.
fn trim(line: &[u8]) -> &[u8] {
    line.strip_prefix(UTF8_BOM).unwrap_or(line).trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(input: impl Read) -> io::Result<Vec<String>> {
        let (mut reader, mut lines) = (LineReader::new(input)?, Vec::new());
        while let Some((number, line)) = reader.next_line()? {
            lines.push(format!("{number}:{}", String::from_utf8_lossy(line)));
        }
        Ok(lines)
    }

    #[test]
    fn numbers_lines_with_any_ending_wherever_a_read_ends() {
        let text = "\u{feff}a\r\n\r\n b c\t\rd\n \n\r\u{feff}e".as_bytes();
        for at in 0..=text.len() {
            let (head, tail) = text.split_at(at);
            assert_eq!(read_all(head.chain(tail)).unwrap(), ["1:a", "3:b c", "4:d", "7:e"], "{at}");
        }
        assert!(read_all(UTF8_BOM).unwrap().is_empty());
    }

    #[test]
    fn reads_utf16_only_if_it_is_ascii() {
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            let saved = |text: &str| text.encode_utf16().flat_map(encode).collect::<Vec<_>>();
            let joined = saved("\u{feff}a\r\n\u{feff}b\r\n");
            let (head, tail) = joined.split_at(1);
            assert_eq!(read_all(head.chain(tail)).unwrap(), ["1:a", "2:b"]);
            let truncated = &joined[..joined.len() - 5];
            for bytes in [&saved("\u{feff}a\n璁㈠崟")[..], truncated] {
                let err = read_all(bytes).unwrap_err();
                assert_eq!(err.to_string(), format!("line 2: {NON_ASCII_UTF16}"));
            }
        }
    }

    #[test]
    fn invalid_utf8_is_not_replaced() {
        let mut reader = LineReader::new(&b"\xef\xbb\xbfcaf\xe9"[..]).unwrap();
        assert_eq!(reader.next_line().unwrap(), Some((1, &b"caf\xe9"[..])));
    }

    #[test]
    fn accepts_the_limit_and_stops_reading_beyond_it() {
        let limit = MAX_LINE_BYTES as u64;
        let mut long = io::repeat(b'y').take(2 * limit);
        let input = io::repeat(b'x').take(limit).chain(&b"\r\n"[..]).chain(&mut long);
        let err = read_all(input).unwrap_err();
        assert_eq!(err.to_string(), "line 2: longer than the limit of 96 MiB");
        assert!(long.limit() >= limit - BUFFER_BYTES as u64);
    }
}
