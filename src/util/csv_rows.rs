//! Reads the rows of a CSV text, as in RFC 4180, with optional spaces around the cells.
//!
//! The parser accepts any input: it reads `"a"b` as `ab`, and an unclosed quote takes the rest of
//! the file. Each quoted cell is therefore compared with its source.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder, Terminator};

/// As many as a spreadsheet has.
const MAX_COLUMNS: usize = 16_384;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CsvRow {
    /// The line on which it starts, from 1.
    pub(crate) line: usize,
    pub(crate) cells: Vec<Cell>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    /// Without the quotes, and without the white space around them or around an unquoted cell.
    pub(crate) text: String,
    /// Whether quotes or escapes mark it as text, so that it is no keyword such as `NULL`.
    pub(crate) is_literal: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {cause}")]
pub(crate) struct RowError {
    pub(crate) line: usize,
    pub(crate) cause: String,
}

/// The rows, which may differ in length, without the empty lines. Stop after an error.
pub(crate) struct Rows<'a> {
    rest: &'a str,
    reader: Reader,
    delimiter: char,
    /// Large enough for any cell.
    buffer: Vec<u8>,
    /// The line on which the reader is.
    line: usize,
}

impl<'a> Rows<'a> {
    /// Lines end with LF or CRLF.
    pub(crate) fn new(text: &'a str, delimiter: u8) -> Self {
        let reader =
            ReaderBuilder::new().delimiter(delimiter).terminator(Terminator::Any(b'\n')).build();
        Self {
            rest: text,
            reader,
            delimiter: delimiter.into(),
            buffer: vec![0; text.len()],
            line: 1,
        }
    }

    fn read_row(&mut self) -> Result<Option<CsvRow>, String> {
        let delimiter = self.delimiter;
        let is_blank = |it: char| it.is_whitespace() && it != delimiter;
        self.advance(self.rest.len() - self.rest.trim_start_matches(is_blank).len());
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut row = CsvRow { line: self.line, cells: Vec::new() };
        while row.cells.len() < MAX_COLUMNS {
            self.rest = self.rest.trim_start_matches(|it| is_blank(it) && it != '\n');
            let (result, read, written) =
                self.reader.read_field(self.rest.as_bytes(), &mut self.buffer);
            let field = str::from_utf8(&self.buffer[..written]).map_err(|err| err.to_string())?;
            row.cells.push(checked_cell(field, self.rest)?);
            self.advance(read);
            if result != (ReadFieldResult::Field { record_end: false }) {
                return Ok(Some(row));
            }
        }
        Err(format!("has over {MAX_COLUMNS} columns"))
    }

    fn advance(&mut self, bytes: usize) {
        let (read, rest) = self.rest.split_at(bytes);
        self.line += read.matches('\n').count();
        self.rest = rest;
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<CsvRow, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_row().map_err(|cause| RowError { line: self.line, cause }).transpose()
    }
}

/// The cell that was read as `field` from the start of `source`.
fn checked_cell(field: &str, source: &str) -> Result<Cell, &'static str> {
    const TEXT_AFTER_QUOTE: &str = "has text after a closing quote";
    const PADDING: [char; 2] = [' ', '\r'];
    let Some(quoted) = source.strip_prefix('"') else {
        return Ok(Cell { text: field.trim_end().to_owned(), is_literal: false });
    };
    // The field includes any spaces after the closing quote.
    let text = field.trim_end_matches(PADDING);
    let spaces = quoted.strip_prefix(&text.replace('"', "\"\"")).ok_or(TEXT_AFTER_QUOTE)?;
    let closing = spaces.trim_start_matches(PADDING);
    if !closing.starts_with('"') {
        return Err("has an opening quote without a closing one");
    }
    Ok(Cell { text: [text, &spaces[..spaces.len() - closing.len()]].concat(), is_literal: true })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// The line and the cells of each row.
    fn read(text: &str) -> Result<Vec<(usize, Vec<String>)>, String> {
        let texts = |row: CsvRow| (row.line, row.cells.into_iter().map(|cell| cell.text).collect());
        Rows::new(text, b',').map(|row| row.map(texts).map_err(|err| err.to_string())).collect()
    }

    #[test]
    fn spaces_outside_quotes_are_ignored() {
        let cells = ["a ", " b\"", "c", "d, e", "f,g", ""].map(str::to_owned).to_vec();
        assert_eq!(
            read("\n\"a \" , \" b\"\"\" , c , \"d, e\",\t\u{3000}\"f,g\",\"\""),
            Ok(vec![(2, cells)])
        );
    }

    #[test]
    fn a_carriage_return_is_kept_only_within_quotes() {
        let row = |line, cells: [&str; 2]| (line, cells.map(str::to_owned).to_vec());
        assert_eq!(
            read("a,b\r\n\r\n\"c\r\nd\",\"e\r\"\r\nf,\r\n"),
            Ok(vec![row(1, ["a", "b"]), row(3, ["c\r\nd", "e\r"]), row(5, ["f", ""])])
        );
    }

    #[test]
    fn malformed_quotes_are_errors_that_name_the_line() {
        for (text, expected) in [
            ("a\n\n\"b\nc\n", "line 3: has an opening quote without"),
            ("\"a\"\"", "line 1: has an opening quote without"),
            ("\"", "line 1: has an opening quote without"),
            ("\"a\nb\",\"c\"d", "line 2: has text after"),
            ("\"a\" \"", "line 1: has text after"),
            ("\"\"a", "line 1: has text after"),
            ("\"a\";\"b\"", "line 1: has text after"),
            (" \"a\"b\"", "line 1: has text after"),
            (&",".repeat(MAX_COLUMNS), "line 1: has over 16384 columns"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{text:?}: {error}");
        }
    }

    proptest! {
        #[test]
        fn quoted_cells_are_read_exactly(rows in vec(vec("[a订 ,\"\n]{0,4}", 1..4), 0..4)) {
            let (mut text, mut expected) = (String::new(), Vec::new());
            for cells in rows {
                let quoted = cells.iter().map(|it| format!("\"{}\"", it.replace('"', "\"\"")));
                let quoted = quoted.collect::<Vec<_>>().join(",");
                expected.push((text.split('\n').count(), cells));
                text += &format!("{quoted}\n\n");
            }
            prop_assert_eq!(read(&text), Ok(expected));
        }
    }
}
