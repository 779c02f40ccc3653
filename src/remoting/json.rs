//! A pull parser for fastjson's JSON dialect that tracks the byte position of every value.
//!
//! Used for headers (single quotes, unquoted keys) and route bodies (unquoted numeric keys).
//! `serde_json` rejects these, and route rewriting must preserve all other bytes.
//!
//! The caller reads the members it needs and skips the rest. No tree is built, so memory does not
//! grow with the input, and input cannot cause recursion. The module also writes strings as
//! fastjson does.

mod escapes;

use std::borrow::Cow;
use std::ops::Range;

use self::escapes::unescape;
pub use self::escapes::write_string;
use super::byte_search::first_of;

/// Maximum nesting depth of objects and arrays in a skipped value.
pub const MAX_DEPTH: usize = 64;

/// A parse error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected} at byte {at}")]
pub struct JsonError {
    /// Byte offset in the input.
    pub at: usize,
    /// What the parser expected at that offset.
    pub expected: &'static str,
}

/// A raw token: a string, number, boolean or key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text<'a> {
    raw: &'a [u8],
    start: usize,
    quote: Option<u8>,
    escaped: bool,
}

/// A forward-only parser over one JSON document.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Text<'a> {
    /// The byte range in the input, including quotes.
    pub fn span(&self) -> Range<usize> {
        let quote = usize::from(self.quote.is_some());
        self.start - quote..self.start + self.raw.len() + quote
    }

    /// The byte range in the input, excluding quotes.
    pub fn inner(&self) -> Range<usize> {
        self.start..self.start + self.raw.len()
    }

    /// The enclosing quote character, if any.
    pub fn quote(&self) -> Option<u8> {
        self.quote
    }

    /// The unescaped value. Invalid UTF-8 is preserved.
    #[inline]
    pub fn bytes(&self) -> Result<Cow<'a, [u8]>, JsonError> {
        if self.escaped {
            unescape(self.raw, self.start).map(Cow::Owned)
        } else {
            Ok(Cow::Borrowed(self.raw))
        }
    }
}

// === impl Reader ===

impl<'a> Reader<'a> {
    /// A reader at the start of `text`.
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    /// Reads an object, handing each key to `member`, which must read or skip the value.
    pub fn object<E: From<JsonError>>(
        &mut self,
        mut member: impl FnMut(&mut Self, Text<'a>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.skip_whitespace();
        self.eat(b'{', "an object")?;
        let mut first = true;
        while let Some(key) = self.next_key(first)? {
            member(self, key)?;
            first = false;
        }
        Ok(())
    }

    /// Reads an array, calling `item` before each value, which must read or skip it.
    pub fn array<E: From<JsonError>>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        self.skip_whitespace();
        self.eat(b'[', "an array")?;
        let mut first = true;
        while self.next_item(first)? {
            item(self)?;
            first = false;
        }
        Ok(())
    }

    /// Consumes a `null` if it is the next token.
    pub fn null(&mut self) -> bool {
        self.skip_whitespace();
        let is_null = self.peek() == Some(b'n') && self.peek_word() == b"null";
        if is_null {
            self.at += b"null".len();
        }
        is_null
    }

    /// Reads a value as text. Returns `None` for `null`, and the raw source for an object or array.
    #[inline]
    pub fn text(&mut self) -> Result<Option<Text<'a>>, JsonError> {
        self.skip_whitespace();
        // Fast path: nearly all header values are strings.
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            return self.read_quoted(quote).map(Some);
        }
        if self.null() {
            return Ok(None);
        }
        match self.peek() {
            Some(b'{' | b'[') => {
                let start = self.at;
                self.skip()?;
                Ok(Some(self.raw_since(start)))
            }
            _ => self.read_scalar().map(Some),
        }
    }

    /// Skips one value, nested up to [`MAX_DEPTH`] levels.
    pub fn skip(&mut self) -> Result<(), JsonError> {
        self.keys(|_| ())
    }

    /// Like [`Reader::skip`], but calls `visit` for each key inside the value.
    pub fn keys(&mut self, mut visit: impl FnMut(Text<'a>)) -> Result<(), JsonError> {
        let mut open = Vec::new();
        loop {
            self.skip_whitespace();
            let mut first = false;
            match self.peek() {
                Some(bracket @ (b'{' | b'[')) => {
                    if open.len() == MAX_DEPTH {
                        return Err(self.expected("less nesting"));
                    }
                    self.at += 1;
                    open.push(bracket);
                    first = true;
                }
                _ => {
                    self.read_scalar()?;
                }
            }
            loop {
                let more = match open.last() {
                    None => return Ok(()),
                    Some(b'{') => self.next_key(first)?.map(&mut visit).is_some(),
                    Some(_) => self.next_item(first)?,
                };
                if more {
                    break;
                }
                open.pop();
                first = false;
            }
        }
    }

    /// Fails unless only whitespace remains, as fastjson does.
    pub fn end(&mut self) -> Result<(), JsonError> {
        self.skip_whitespace();
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.expected("end of input")),
        }
    }

    /// Consumes the next key of an object and its colon. Returns `None` at the closing brace.
    #[inline]
    fn next_key(&mut self, first: bool) -> Result<Option<Text<'a>>, JsonError> {
        self.skip_separator(first, b'}')?;
        if self.peek() == Some(b'}') {
            self.at += 1;
            return Ok(None);
        }
        let key = match self.peek() {
            Some(quote @ (b'"' | b'\'')) => self.read_quoted(quote)?,
            _ => {
                let start = self.at;
                self.skip_while(is_bare_key);
                if self.at == start {
                    return Err(self.expected("a key"));
                }
                self.raw_since(start)
            }
        };
        self.skip_whitespace();
        self.eat(b':', "a colon")?;
        Ok(Some(key))
    }

    /// Returns whether another item follows; otherwise consumes the closing bracket.
    fn next_item(&mut self, first: bool) -> Result<bool, JsonError> {
        self.skip_separator(first, b']')?;
        let closed = self.peek() == Some(b']');
        self.at += usize::from(closed);
        Ok(!closed)
    }

    /// Skips the separator between values. fastjson accepts any number of commas.
    fn skip_separator(&mut self, first: bool, close: u8) -> Result<(), JsonError> {
        self.skip_whitespace();
        if !first && !matches!(self.peek(), Some(next) if next == b',' || next == close) {
            return Err(self.expected("a comma or the closing bracket"));
        }
        self.skip_while(|byte| byte == b',' || is_whitespace(byte));
        Ok(())
    }

    /// Reads a string, number, boolean or null.
    fn read_scalar(&mut self) -> Result<Text<'a>, JsonError> {
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            return self.read_quoted(quote);
        }
        let word = self.peek_word();
        if !matches!(word, b"true" | b"false" | b"null") && !is_number(word) {
            return Err(self.expected("a value"));
        }
        let start = self.at;
        self.at += word.len();
        Ok(self.raw_since(start))
    }

    #[inline]
    fn read_quoted(&mut self, quote: u8) -> Result<Text<'a>, JsonError> {
        let start = self.at + 1;
        let mut at = start;
        let mut escaped = false;
        loop {
            let rest = self.text.get(at..).unwrap_or_default();
            let Some(step) = first_of(quote, b'\\', rest) else {
                return Err(self.expected("a terminated string"));
            };
            at += step;
            if self.text.get(at) == Some(&quote) {
                break;
            }
            escaped = true;
            at += 2;
        }
        self.at = at + 1;
        Ok(Text {
            raw: self.text.get(start..at).unwrap_or_default(),
            start,
            quote: Some(quote),
            escaped,
        })
    }

    /// The raw input consumed since `start`.
    fn raw_since(&self, start: usize) -> Text<'a> {
        Text {
            raw: self.text.get(start..self.at).unwrap_or_default(),
            start,
            quote: None,
            escaped: false,
        }
    }

    /// Peeks at the next run of letters, digits, signs and dots.
    fn peek_word(&self) -> &'a [u8] {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let end = rest.iter().position(|byte| !is_word(*byte));
        rest.get(..end.unwrap_or(rest.len())).unwrap_or_default()
    }

    fn skip_whitespace(&mut self) {
        self.skip_while(is_whitespace);
    }

    fn skip_while(&mut self, predicate: impl Fn(u8) -> bool) {
        while self.peek().is_some_and(&predicate) {
            self.at += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn eat(&mut self, byte: u8, expected: &'static str) -> Result<(), JsonError> {
        if self.peek() != Some(byte) {
            return Err(self.expected(expected));
        }
        self.at += 1;
        Ok(())
    }

    fn expected(&self, expected: &'static str) -> JsonError {
        JsonError { at: self.at, expected }
    }
}

/// Whitespace as defined by fastjson's lexer.
fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x08 | 0x0c)
}

pub(super) fn skip_whitespace(bytes: &[u8]) -> &[u8] {
    let blanks = bytes.iter().take_while(|byte| is_whitespace(**byte)).count();
    bytes.get(blanks..).unwrap_or_default()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')
}

/// Whether `byte` may appear in an unquoted key: an identifier, or a number as in
/// `{0:"host:port"}`. Backslashes are excluded, so such a key has no escapes.
fn is_bare_key(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | b'-') || byte >= 0x80
}

/// Whether `word` is a decimal number. Like fastjson, accepts a plus sign and leading zeros.
fn is_number(word: &[u8]) -> bool {
    let digits = |bytes: &[u8]| !bytes.is_empty() && bytes.iter().all(u8::is_ascii_digit);
    let mut parts = word.splitn(2, |byte| matches!(byte, b'e' | b'E')).map(unsigned_part);
    let (mantissa, exponent) = (parts.next().unwrap_or_default(), parts.next());
    mantissa.splitn(2, |byte| *byte == b'.').chain(exponent).all(digits)
}

fn unsigned_part(number: &[u8]) -> &[u8] {
    match number {
        [b'+' | b'-', digits @ ..] => digits,
        digits => digits,
    }
}

#[cfg(test)]
mod tests;
