//! Reads the rows of a CSV text, as in RFC 4180, with optional spaces around the cells.
//!
//! The `csv` crate accepts any input: it reads `"a"b` as `ab`, and an unclosed quote takes the rest
//! of the file. Each cell is therefore compared with its source.

use csv::{Reader, ReaderBuilder, StringRecord, Terminator};

/// As many as a spreadsheet has.
const MAX_COLUMNS: usize = 16_384;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The line on which it starts, from 1.
    pub(crate) line: usize,
    /// Without the quotes and the spaces outside them. An unquoted cell keeps its spaces.
    pub(crate) cells: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("line {line}: {cause}")]
pub(crate) struct RowError {
    pub(crate) line: usize,
    pub(crate) cause: String,
}

/// The rows, which may differ in length, without the empty lines. Stop after an error.
pub(crate) struct Rows<'a> {
    text: &'a str,
    reader: Reader<&'a [u8]>,
    record: StringRecord,
    /// The line on which the reader is.
    line: usize,
}

impl<'a> Rows<'a> {
    /// `text` is the result of [`decode_lines`](super::text_file::decode_lines).
    pub(crate) fn new(text: &'a str, delimiter: u8) -> Self {
        let reader = ReaderBuilder::new()
            .delimiter(delimiter)
            .terminator(Terminator::Any(b'\n'))
            .has_headers(false)
            .flexible(true)
            .from_reader(text.as_bytes());
        Self { text, reader, record: StringRecord::new(), line: 1 }
    }

    fn read_row(&mut self) -> Result<Option<Row>, String> {
        let start = self.reader.position().byte();
        if !self.reader.read_record(&mut self.record).map_err(|err| err.to_string())? {
            return Ok(None);
        }
        let rest = usize::try_from(start).ok().and_then(|start| self.text.get(start..));
        let rest = rest.unwrap_or_default();
        let mut source = rest.trim_start_matches('\n');
        self.line += rest.len() - source.len();
        if self.record.len() > MAX_COLUMNS {
            return Err(format!("has over {MAX_COLUMNS} columns"));
        }
        let mut row = Row { line: self.line, cells: Vec::with_capacity(self.record.len()) };
        for field in &self.record {
            let (cell, after) = checked_cell(field, source)?;
            row.cells.push(cell);
            self.line += field.matches('\n').count();
            // Skips the delimiter or the line's end.
            source = after.get(1..).unwrap_or_default();
        }
        self.line += 1;
        Ok(Some(row))
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_row().map_err(|cause| RowError { line: self.line, cause }).transpose()
    }
}

/// The cell that was read as `field` from the start of `source`, and the source after it.
fn checked_cell<'a>(field: &str, source: &'a str) -> Result<(String, &'a str), &'static str> {
    const TEXT_AFTER_QUOTE: &str =
        "has text after a closing quote; is the format csv, semicolon or tsv?";
    let Some(quoted) = source.strip_prefix('"') else {
        return Ok((unquote_padded(field)?, source.get(field.len()..).unwrap_or_default()));
    };
    // The field includes any spaces after the closing quote.
    let text = field.trim_end_matches(' ');
    let spaces = quoted.strip_prefix(&text.replace('"', "\"\"")).ok_or(TEXT_AFTER_QUOTE)?;
    let closing = spaces.trim_start_matches(' ');
    let after = closing.strip_prefix('"').ok_or("has an opening quote without a closing one")?;
    let cell = [text, &spaces[..spaces.len() - closing.len()]].concat();
    Ok((cell, after.trim_start_matches(' ')))
}

/// After a space, the `csv` crate takes a quote as text, and splits the cell at any separator.
fn unquote_padded(field: &str) -> Result<String, &'static str> {
    let Some(quoted) = field.trim_matches(' ').strip_prefix('"') else {
        return Ok(field.to_owned());
    };
    let text = quoted.strip_suffix('"').filter(|it| !it.replace("\"\"", "").contains('"'));
    let text = text.ok_or("has a space before an opening quote; remove it")?;
    Ok(text.replace("\"\"", "\""))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Vec<Row>, String> {
        Rows::new(text, b',').collect::<Result<_, _>>().map_err(|err| err.to_string())
    }

    #[test]
    fn spaces_outside_quotes_are_ignored() {
        let cells = ["a ", " b\"", " c ", ""].map(str::to_owned).to_vec();
        assert_eq!(read("\n\"a \" , \" b\"\"\" , c ,\"\""), Ok(vec![Row { line: 2, cells }]));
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
            ("a, \"b,c\"", "line 1: has a space before"),
            (" \"a\"b\"", "line 1: has a space before"),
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
                expected.push(Row { line: text.split('\n').count(), cells });
                text += &format!("{quoted}\n\n");
            }
            prop_assert_eq!(read(&text), Ok(expected));
        }
    }
}
