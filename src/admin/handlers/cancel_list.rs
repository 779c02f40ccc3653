//! Reads the names of a bulk cancel.
//!
//! A key may contain quotes and commas, so the format is never guessed: `7,1` must not cancel the
//! key `7`.

use crate::api::cancel_list::CancelListQuery;
use crate::api::problem::Problem;
use crate::util::csv_rows::{CsvRow, RowError, Rows};
use crate::util::text_file::decode_lines;

const FORMAT_HINT: &str = "is the format csv, semicolon or tsv?";
const MAX_NAMES: usize = 100_000;
/// What spreadsheets, source code and web pages put around and between names.
const PUNCTUATION: [char; 17] = [
    '"', '\'', '`', ',', ';', '\t', '|', '[', ']', '，', '；', '、', '“', '”', '‘', '’', '\u{200b}',
];

#[derive(Debug)]
pub(super) struct ListedLine {
    pub(super) line: usize,
    pub(super) text: String,
}

impl ListedLine {
    pub(super) fn has_punctuation(&self) -> bool {
        self.text.contains(PUNCTUATION)
    }

    /// Whether it starts or ends with punctuation, which few real keys do.
    pub(super) fn has_outer_punctuation(&self) -> bool {
        self.text.starts_with(PUNCTUATION) || self.text.ends_with(PUNCTUATION)
    }

    /// Whether it looks like a long number that a spreadsheet has rounded: `1.23457E+17`.
    pub(super) fn is_rounded(&self) -> bool {
        self.text.contains("E+") && self.text.parse::<f64>().is_ok()
    }

    /// The names that may have been meant, if the punctuation is not part of a name.
    pub(super) fn alternative_spellings(&self) -> impl Iterator<Item = &str> {
        let inner = self.text.trim_matches(PUNCTUATION);
        let parts = inner.split(PUNCTUATION).filter(move |part| *part != inner);
        [inner].into_iter().chain(parts).filter(|it| !it.is_empty() && *it != self.text)
    }

    pub(super) fn format_hint(&self) -> String {
        let formats = [('\t', "tsv"), (';', "semicolon"), (',', "csv"), ('"', "csv")];
        let is_cell_syntax = |it: char| formats.iter().any(|(sign, _)| *sign == it);
        let has_other =
            self.text.starts_with(PUNCTUATION) && !self.text.starts_with(is_cell_syntax);
        match formats.iter().find(|(sign, _)| !has_other && self.text.contains(*sign)) {
            Some((_, format)) => format!("add format={format} to read quotes and columns"),
            None => "remove the characters around the names".to_owned(),
        }
    }

    pub(super) fn error(&self, cause: &str) -> Problem {
        line_error(self.line, cause)
    }
}

fn line_error(line: usize, cause: &str) -> Problem {
    Problem::of(&format!("line {line}"), cause)
}

pub(super) fn parse(body: &[u8], query: &CancelListQuery) -> Result<Vec<ListedLine>, Problem> {
    let text = decode_lines(body).map_err(|err| Problem::of("the body", err))?;
    let names = match query.delimiter() {
        Some(delimiter) => read_column(Rows::new(&text, delimiter), query.column.as_deref())?,
        None if query.column.is_some() => {
            return Err(Problem::of("column", "cannot be combined with format=lines"));
        }
        None => {
            let lines = (1..).zip(text.lines().map(trim)).filter(|(_, text)| !text.is_empty());
            let names = lines.map(|(line, text)| ListedLine { line, text: text.to_owned() });
            names.take(MAX_NAMES + 1).collect()
        }
    };
    if let Some(name) = names.iter().find(|name| name.text.contains([' ', '\n'])) {
        let mut cause = "contains a space; give one id or key per line".to_owned();
        if name.has_punctuation() {
            cause += &format!(", or {}", name.format_hint());
        } else if query.delimiter().is_some() {
            cause += ", or skip the heading with column=HEADING";
        }
        return Err(name.error(&cause));
    }
    if names.is_empty() || names.len() > MAX_NAMES {
        let cause = format!("must have 1 to {MAX_NAMES} lines, each an id or key");
        return Err(Problem::of("the body", cause));
    }
    Ok(names)
}

/// Removes what a peer would remove from a line, so that all proxies get the same name.
fn trim(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}')
}

fn read_column(rows: Rows<'_>, column: Option<&str>) -> Result<Vec<ListedLine>, Problem> {
    let mut rows = rows.map(|row| {
        let CsvRow { line, cells } = row.map_err(|RowError { line, cause }| {
            line_error(line, &format!("{cause}; {FORMAT_HINT}"))
        })?;
        Ok((line, cells.iter().map(|cell| trim(&cell.text).to_owned()).collect::<Vec<_>>()))
    });
    // Without a heading, the first row sets the width.
    let (mut position, mut width) = (None, None);
    if let Some(column) = column {
        let (at, heading_width) = find_column(&mut rows, column)?;
        (position, width) = (Some(at), heading_width);
    }
    let mut names = Vec::new();
    while names.len() <= MAX_NAMES
        && let Some((line, mut cells)) = rows.next().transpose()?
    {
        let Some(first) = cells.iter().position(|cell| !cell.is_empty()) else { continue };
        let position = *position.get_or_insert(first);
        let text = cells.get_mut(position).map(std::mem::take);
        if column.is_none() && cells.iter().any(|cell| !cell.is_empty()) {
            let cause = "has several columns; choose one with column=NUMBER or column=HEADING";
            return Err(line_error(line, cause));
        }
        let width = *width.get_or_insert(cells.len());
        if column.is_some() && cells.len() > width {
            // A separator inside a value has shifted the columns.
            let cause =
                "has more columns than the first row; quote values that contain a separator";
            return Err(line_error(line, cause));
        }
        let text = text.ok_or_else(|| line_error(line, "lacks the column; check the format"))?;
        if column.is_some() && cells.len() < width {
            let cause =
                "has fewer columns than the first row; quote values that contain a separator";
            return Err(line_error(line, cause));
        }
        if !text.is_empty() {
            names.push(ListedLine { line, text });
        }
    }
    Ok(names)
}

/// The column's position. For a heading, also the width of its row, which is the last one skipped.
fn find_column(
    rows: impl Iterator<Item = Result<(usize, Vec<String>), Problem>>,
    column: &str,
) -> Result<(usize, Option<usize>), Problem> {
    if let Ok(number) = column.parse::<usize>() {
        let position = number.checked_sub(1).ok_or_else(|| Problem::of("column", "the first is 1"));
        return Ok((position?, None));
    }
    for row in rows {
        let (_, cells) = row?;
        let mut found = (0..cells.len()).filter(|at| cells[*at].eq_ignore_ascii_case(column));
        let Some(position) = found.next() else { continue };
        if found.next().is_some() {
            return Err(Problem::of("column", "several have this heading; give a number"));
        }
        return Ok((position, Some(cells.len())));
    }
    Err(Problem::of("column", format!("no row has this heading; {FORMAT_HINT}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str, body: &str) -> Result<String, String> {
        let names = parse(body.as_bytes(), &serde_urlencoded::from_str(query).unwrap());
        let names: Vec<_> = names.map_err(|it| it.detail)?.into_iter().map(|it| it.text).collect();
        Ok(names.join(" "))
    }

    #[test]
    fn reads_lines_as_written_and_cells_on_request() {
        for (query, body, expected) in [
            ("", "\u{feff}a\r\n\r\n b\t\rc\n \nd", "a b c d"),
            ("", "\"a\"\nb,\n7,1", "\"a\" b, 7,1"),
            ("format=csv", "\"a\",\n b ,,\n,,\n\"7,1\"\n\"x\"\"y\"", "a b 7,1 x\"y"),
            ("format=semicolon&column=2", "1,5;a\n\"two\nlines\";b\nx;", "a b"),
            ("format=tsv&column=Order+key", "Report\n\nno\torder key\n1\ta", "a"),
        ] {
            assert_eq!(read(query, body).as_deref(), Ok(expected), "{query} {body:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_remedy() {
        for (query, body, expected) in [
            ("", "a\r\n\r\nb c", "line 3: contains a space"),
            ("", "a;Ann Lee", "add format=semicolon"),
            ("", "\n\n", "must have 1 to"),
            ("format=csv", "a\n7,1", "line 2: has several columns"),
            ("format=csv", "a,\n,b", "line 2: has several columns"),
            ("format=csv", "a\n\"b\nc", "line 2: has an opening quote"),
            ("format=csv", "\"a\"b", "line 1: has text after"),
            ("format=csv", "\"a\nb\"", "line 1: contains a space"),
            ("column=2", "\"x\ny\",a\nb", "line 3: lacks the column"),
            ("column=key", "key\n7,1", "line 2: has more columns"),
            ("column=2", "Ann,a\nLee, Bo,b", "line 2: has more columns"),
            ("column=key", "sum,key,note\n1,200,a,", "line 2: has more columns"),
            ("column=2", "1,200,a\n5,b", "line 2: has fewer columns"),
            ("column=0", "a", "the first is 1"),
            ("column=key", "key,KEY\na,b", "several have this heading"),
            ("column=key", "key;no\na;1", "no row has this heading"),
        ] {
            let error = read(query, body).unwrap_err();
            assert!(error.contains(expected), "{query} {body:?}: {error}");
        }
    }
}
