//! Reads a user's text file line by line, in bounded memory.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use memchr::memchr2;

/// The longest line, without its ending. Export writes a body in at most twice its size, so this
/// leaves ample space for a message of 16 MiB, the default frame limit.
pub(crate) const MAX_LINE_BYTES: usize = 96 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Splits input at LF, CRLF or CR.
pub(crate) struct LineReader<R: Read> {
    input: BufReader<R>,
    line: Vec<u8>,
    number: usize,
    /// The previous line ended with CR, so an LF that follows belongs to it.
    after_cr: bool,
}

impl<R: Read> LineReader<R> {
    pub(crate) fn new(input: R) -> Self {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Self { input, line: Vec::new(), number: 0, after_cr: false }
    }

    /// The next line that is not blank, trimmed, with its 1-based number.
    ///
    /// UTF-16 and over-long lines are [`ErrorKind::InvalidData`] errors that name the line. Stop
    /// reading after any error.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<(usize, &[u8])>> {
        while self.read_line()? {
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
            if is_utf16(&self.line) {
                return Err(self
                    .invalid("the text is UTF-16, as PowerShell's > writes it: save it in UTF-8"));
            }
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

/// Recognizes a byte order mark, or two ASCII characters in either byte order.
fn is_utf16(line: &[u8]) -> bool {
    matches!(
        line,
        [0xff, 0xfe, ..]
            | [0xfe, 0xff, ..]
            | [1..=127, 0, 1..=127, 0, ..]
            | [0, 1..=127, 0, 1..=127, ..]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(input: impl Read) -> io::Result<Vec<String>> {
        let (mut reader, mut lines) = (LineReader::new(input), Vec::new());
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
    fn rejects_utf16_with_the_remedy() {
        for text in ["\u{feff}{}\r\n", "{}\r\n"] {
            for encode in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<_> = text.encode_utf16().flat_map(encode).collect();
                let err = read_all(&bytes[..]).unwrap_err().to_string();
                assert!(err.contains("UTF-16") && err.contains("save it in UTF-8"), "{err}");
            }
        }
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
