//! Tables, as CSV or with backslash escapes: their separator, their header and their columns.

use anyhow::{anyhow, bail, ensure};

use super::due_time::is_digits;
use super::escaped::{EscapedRows, escapes};
use super::flags::{Format, RowArgs};
use super::mapping::Mapping;
use super::record::{Node, Record, Records, Value, list};
use crate::util::csv_rows::{Cell, CsvRow, RowError, Rows};
use crate::util::text::plural;

const NULLS: [&str; 2] = ["NULL", "\\N"];
const SEPARATORS: [(u8, &str); 3] = [(b',', "commas"), (b';', "semicolons"), (b'\t', "tabs")];

/// Where a record has a field.
pub(super) struct Place {
    pub(super) column: usize,
    /// The keys that lead into the column's JSON.
    pub(super) path: Option<String>,
}

pub(super) struct Table {
    /// The bytes of a `sep=` line, without its end.
    start: usize,
    separator: u8,
    has_escapes: bool,
    has_header: bool,
    /// The line of the first row, if the names are taken from it.
    names_line: Option<usize>,
    names: Vec<String>,
}

impl Table {
    pub(super) fn new(text: &str, args: &RowArgs, mapping: &Mapping) -> anyhow::Result<Self> {
        let (start, separator) = find_separator(text);
        let has_escapes = match args.format {
            Some(format) => format == Format::Mysql,
            None => has_escapes(&text[start..], separator)?,
        };
        let names = args.columns.iter().map(|name| name.trim().to_owned()).collect();
        let mut table =
            Self { start, separator, has_escapes, has_header: false, names_line: None, names };
        let Some(CsvRow { line, cells }) = table.rows(text).next().transpose()? else {
            bail!("the file has only empty rows");
        };
        ensure!(
            cells.len() > 1 || !cells[0].text.contains('|'),
            "line {line} has columns separated by |, whose values are not quoted: dump with psql \
             --csv or mysql -B"
        );
        let first: Vec<_> = cells.iter().map(|cell| cell.text.trim().to_owned()).collect();
        if table.names.is_empty() {
            (table.names, table.names_line) = (first.clone(), Some(line));
        }
        ensure!(
            first.len() == table.names.len(),
            "line {line} has {}, but --columns names {}",
            plural(first.len(), "column"),
            table.names.len()
        );

        // If the templates can do without a header, it shows by a word in place of the due time.
        let is_number = |field: &str| field.split('.').next().is_some_and(is_digits);
        let needs_header = args.columns.is_empty() && !mapping.fields().all(is_number);
        table.has_header = match mapping.due_field() {
            Some(field) if !needs_header => is_word(&first[table.find(field)?.column]),
            _ => first == table.names,
        };
        Ok(table)
    }

    pub(super) fn find(&self, field: &str) -> anyhow::Result<Place> {
        find_column(&self.names, field)?.ok_or_else(|| {
            let names = list(self.names.iter());
            match self.names_line {
                Some(line) => anyhow!(
                    "there is no column {{{field}}}: the header, line {line}, has {names}; remove \
                     any lines above the real header, or if there is none, add --columns"
                ),
                None => anyhow!("there is no column {{{field}}}: --columns has {names}"),
            }
        })
    }

    pub(super) fn describe(&self) -> String {
        let format = if self.has_escapes { "mysql" } else { "csv" };
        let known = SEPARATORS.iter().find(|(separator, _)| *separator == self.separator);
        let separator = known.map_or("the separator of its first line", |(_, name)| name);
        let header = if self.has_header { "a header" } else { "no header" };
        format!("{format} with {separator} and {header}")
    }

    pub(super) fn records<'a>(&'a self, text: &'a str) -> Records<'a> {
        Box::new(self.rows(text).skip(self.has_header.into()).map(|row| {
            let CsvRow { line, cells } = row?;
            let values = if cells.len() == self.names.len() {
                Ok(cells.into_iter().map(value_of).map(Node::new).collect())
            } else {
                let (found, expected) = (plural(cells.len(), "column"), self.names.len());
                Err(format!("it has {found}, not {expected}: quote values that have a separator"))
            };
            Ok(Record { line, values })
        }))
    }

    /// The rows that have a value, up to the first error.
    fn rows<'a>(&self, text: &'a str) -> impl Iterator<Item = anyhow::Result<CsvRow>> + use<'a> {
        let text = &text[self.start..];
        let (rows, other): (Box<dyn Iterator<Item = _>>, _) = match self.has_escapes {
            true => (Box::new(EscapedRows::new(text, self.separator)), "csv"),
            false => (Box::new(Rows::new(text, self.separator)), "mysql"),
        };
        let is_empty = |row: &CsvRow| row.cells.iter().all(|cell| cell.text.trim().is_empty());
        let rows = rows.filter(move |row| !row.as_ref().is_ok_and(is_empty));
        rows.scan(false, move |has_failed, row| {
            let is_over = std::mem::replace(has_failed, row.is_err());
            (!is_over).then_some(row.map_err(|RowError { line, cause }| {
                anyhow!("line {line} {cause}: correct it, or try --format {other}")
            }))
        })
    }
}

/// Finds a column by its name, in any case, or by its number; or a path into such a column.
pub(super) fn find_column(names: &[String], field: &str) -> anyhow::Result<Option<Place>> {
    let nested = field.split_once('.').map(|(name, path)| (name, Some(path)));
    for (wanted, path) in [(field, None)].into_iter().chain(nested) {
        let columns = |matches: &dyn Fn(&str) -> bool| -> Vec<_> {
            (0..names.len()).filter(|column| matches(&names[*column])).collect()
        };
        let number = wanted.parse().ok().filter(|number| (1..=names.len()).contains(number));
        let mut found = number.map_or_else(|| columns(&|name| name == wanted), |it| vec![it - 1]);
        if found.is_empty() {
            found = columns(&|name| name.to_lowercase() == wanted.to_lowercase());
        }
        match found[..] {
            [] => {}
            [column] => return Ok(Some(Place { column, path: path.map(str::to_owned) })),
            [first, second, ..] => bail!(
                "several columns are named {wanted}: choose one by its number, {{{}}} or {{{}}}",
                first + 1,
                second + 1
            ),
        }
    }
    Ok(None)
}

fn value_of(Cell { text, is_literal }: Cell) -> Value {
    if !is_literal && NULLS.contains(&text.as_str()) {
        return Value::Null;
    }
    // Exports write a long id as the formula ="4711", so that a spreadsheet does not round it.
    let formula = text.strip_prefix("=\"").and_then(|rest| rest.strip_suffix('"'));
    let id = formula.filter(|id| is_digits(id)).map(str::to_owned);
    Value::Cell(id.unwrap_or(text))
}

fn is_word(cell: &str) -> bool {
    !cell.is_empty() && !NULLS.contains(&cell) && !cell.contains(|it: char| it.is_ascii_digit())
}

/// The length of Excel's `sep=` line, if there is one, and the separator.
fn find_separator(text: &str) -> (usize, u8) {
    let first = text.lines().next().unwrap_or_default();
    if let [b's', b'e', b'p', b'=', separator] = *first.as_bytes() {
        return (first.len(), separator);
    }
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    let count = |separator: u8| -> usize {
        let unquoted = first.split('"').step_by(2);
        unquoted.map(|part| part.matches(char::from(separator)).count()).sum()
    };
    // Between tabs, values have commas without being quoted.
    match (count(b'\t'), count(b';')) {
        (1.., _) => (0, b'\t'),
        (0, semicolons @ 1..) if semicolons >= count(b',') => (0, b';'),
        _ => (0, b','),
    }
}

/// Whether `text` is in the format with escapes. Fails if its backslashes can be read in both ways.
fn has_escapes(text: &str, separator: u8) -> anyhow::Result<bool> {
    let is_valid = || EscapedRows::new(text, separator).all(|row| row.is_ok());
    // That is how `mysql -B` writes. Read as CSV, its values would lose their outer spaces.
    if separator == b'\t' && !text.split(['\n', '\t']).any(|cell| cell.starts_with('"')) {
        return Ok(is_valid());
    }
    if escapes(text).all(|it| it == 'N') || !is_valid() {
        return Ok(false);
    }
    let may_be_csv = Rows::new(text, separator).all(|row| row.is_ok());
    ensure!(
        !may_be_csv,
        "the file's backslashes may be escapes or text: add --format mysql if it is from mysql -B, \
         INTO OUTFILE or COPY without CSV, and otherwise --format csv"
    );
    Ok(true)
}
