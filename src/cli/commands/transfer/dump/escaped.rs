//! Reads rows with backslash escapes, as `mysql -B`, `INTO OUTFILE` and PostgreSQL's `COPY` write
//! them.

use std::str::Chars;

use crate::util::csv_rows::{Cell, CsvRow, RowError};

/// Stop after an error. A NULL keeps its spelling, `\N`.
pub(super) struct EscapedRows<'a> {
    rest: Chars<'a>,
    separator: char,
    /// Whether a quote at the start of a cell encloses it, as with `ENCLOSED BY '"'`.
    has_enclosures: bool,
    /// The line on which the reader is.
    line: usize,
}

impl<'a> EscapedRows<'a> {
    pub(super) fn new(text: &'a str, separator: u8) -> Self {
        // Between tabs, quotes are text, unless the writer has found a need to escape them.
        let has_enclosures = separator != b'\t' || escapes(text).any(|it| it == '"');
        Self { rest: text.chars(), separator: separator.into(), has_enclosures, line: 1 }
    }

    fn read_row(&mut self) -> Result<Vec<Cell>, String> {
        let mut cells = vec![self.read_cell()?];
        while self.skip(self.separator) {
            cells.push(self.read_cell()?);
        }
        if !self.is_at_line_end() {
            return Err("has text after a closing quote".to_owned());
        }
        self.skip('\r');
        self.skip('\n');
        Ok(cells)
    }

    fn read_cell(&mut self) -> Result<Cell, String> {
        let is_enclosed = self.has_enclosures && self.skip('"');
        let mut cell = Cell { text: String::new(), is_literal: is_enclosed };
        loop {
            let is_over = match is_enclosed {
                true => self.skip('"'),
                false => self.is_at_line_end() || self.rest.as_str().starts_with(self.separator),
            };
            if is_over {
                return Ok(cell);
            }
            match self.take().ok_or("has an opening quote without a closing one")? {
                '\\' => match self.take().ok_or("ends with a backslash")? {
                    'N' => cell.text.push_str("\\N"),
                    escape => {
                        cell.text.push(self.unescape(escape)?);
                        cell.is_literal = true;
                    }
                },
                character => cell.text.push(character),
            }
        }
    }

    fn unescape(&self, escape: char) -> Result<char, String> {
        // `INTO OUTFILE`, the only writer of other separators, writes no letters.
        Ok(match (escape, self.separator) {
            ('\\' | '"' | '\t' | '\n' | '\r', _) => escape,
            _ if escape == self.separator => escape,
            ('0', _) => '\0',
            ('t', '\t') => '\t',
            ('n', '\t') => '\n',
            ('r', '\t') => '\r',
            ('b', '\t') => '\u{8}',
            ('f', '\t') => '\u{c}',
            ('v', '\t') => '\u{b}',
            _ => return Err(format!("has a backslash before {escape:?}, which is no escape")),
        })
    }

    fn is_at_line_end(&self) -> bool {
        matches!(self.rest.as_str().as_bytes(), [] | [b'\n', ..] | [b'\r', b'\n', ..])
    }

    fn take(&mut self) -> Option<char> {
        let character = self.rest.next()?;
        self.line += usize::from(character == '\n');
        Some(character)
    }

    fn skip(&mut self, expected: char) -> bool {
        self.rest.as_str().starts_with(expected) && self.take().is_some()
    }
}

impl Iterator for EscapedRows<'_> {
    type Item = Result<CsvRow, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        let line = self.line;
        let cells = (!self.rest.as_str().is_empty()).then(|| self.read_row())?;
        Some(cells.map(|cells| CsvRow { line, cells }).map_err(|cause| RowError { line, cause }))
    }
}

/// The character after each backslash that is not itself escaped.
pub(super) fn escapes(mut text: &str) -> impl Iterator<Item = char> {
    std::iter::from_fn(move || {
        let mut rest = text.split_once('\\')?.1.chars();
        let escape = rest.next();
        text = rest.as_str();
        escape
    })
}
