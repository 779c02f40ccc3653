//! Text for a terminal: escaping, aligned tables and times.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use unicode_general_category::{GeneralCategory, get_general_category};
use unicode_width::UnicodeWidthStr;

use crate::clock::EpochMs;
use crate::config::times::{rfc3339, stamp};

/// Enough for a cause with its remedy.
const MAX_CELL_COLUMNS: usize = 500;

/// Like the time zone, it applies to the whole process.
static USES_LOCAL_TIME: AtomicBool = AtomicBool::new(false);

/// Lines in which control and invisible characters are escaped.
#[derive(Default)]
pub(crate) struct Text(pub(super) String);

impl Text {
    pub(super) fn use_local_time(is_local: bool) {
        USES_LOCAL_TIME.store(is_local, Ordering::Relaxed);
    }

    pub(super) fn time(at_ms: EpochMs) -> String {
        Self::time_with(stamp, at_ms)
    }

    /// Like [`Self::time`], for a date in a response.
    pub(super) fn date(text: impl AsRef<str>) -> String {
        let text = text.as_ref();
        let at_ms = rfc3339(text).filter(|_| USES_LOCAL_TIME.load(Ordering::Relaxed));
        at_ms.map_or_else(|| text.to_owned(), Self::time)
    }

    /// Applies `--local-time` to a function that formats times in UTC.
    pub(super) fn time_with(format: fn(EpochMs) -> String, at_ms: EpochMs) -> String {
        let local = || {
            let at = Timestamp::from_millisecond(at_ms).unwrap_or(Timestamp::MAX);
            let local = ZonedDateTime::new(at, TimeZone::system());
            let shifted = format(at_ms.checked_add(i64::from(local.offset().seconds()) * 1_000)?);
            Some(format!("{}{}", shifted.strip_suffix('Z')?, local.strftime("%:z")))
        };
        USES_LOCAL_TIME
            .load(Ordering::Relaxed)
            .then(local)
            .flatten()
            .unwrap_or_else(|| format(at_ms))
    }

    pub(super) fn line(&mut self, line: impl Display) {
        self.0 += &escaped(&line.to_string());
        self.0.push('\n');
    }

    /// Appends `name: value`, unless the value is empty.
    pub(super) fn field(&mut self, name: &str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.line(format!("{name}: {value}"));
        }
    }

    pub(super) fn optional(&mut self, name: &str, value: Option<impl Display>) {
        value.into_iter().for_each(|value| self.field(name, value));
    }

    /// An aligned table of `(heading, value)` cells. Columns without any value are left out.
    pub(super) fn table<T, const N: usize>(
        &mut self,
        items: &[T],
        cells: impl Fn(&T) -> [(&'static str, Option<String>); N],
    ) {
        let Some(first) = items.first() else { return self.line("none") };
        let printable = |(_, cell): (&str, Option<String>)| {
            cell.filter(|it| !it.is_empty()).map(|it| truncated(&it, MAX_CELL_COLUMNS))
        };
        let mut rows: Vec<_> = items.iter().map(|item| cells(item).map(printable)).collect();
        let used: Vec<_> = (0..N).filter(|at| rows.iter().any(|row| row[*at].is_some())).collect();
        rows.insert(0, cells(first).map(|(heading, _)| Some(heading.to_owned())));
        let widths: [usize; N] = std::array::from_fn(|at| {
            rows.iter().flat_map(|row| &row[at]).map(|it| it.width()).max().unwrap_or(0)
        });
        for row in &rows {
            let pad = |at: &usize| {
                let cell = row[*at].as_deref().unwrap_or("-");
                format!("{cell}{}  ", " ".repeat(widths[*at].saturating_sub(cell.width())))
            };
            self.line(used.iter().map(pad).collect::<String>().trim_end());
        }
    }

    /// One line per item, for cells that carry their own labels. Missing cells are left out.
    pub(super) fn rows<T, const N: usize>(
        &mut self,
        items: &[T],
        cells: impl Fn(&T) -> [Option<String>; N],
    ) {
        if items.is_empty() {
            self.line("none");
        }
        let printable = |cell: String| {
            if cell.is_empty() { "-".to_owned() } else { truncated(&cell, MAX_CELL_COLUMNS) }
        };
        for item in items {
            self.line(
                cells(item).into_iter().flatten().map(printable).collect::<Vec<_>>().join("  "),
            );
        }
    }
}

/// Escapes the characters with which user-supplied text could control the terminal, reorder a line
/// or look like other text.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    text.chars().for_each(|character| push_escaped(&mut out, character));
    out
}

/// Like [`escaped`], but replaces what exceeds `max_columns` with three dots.
pub(super) fn truncated(text: &str, max_columns: usize) -> String {
    const DOTS: &str = "...";
    let mut out = String::new();
    let mut columns = 0;
    let mut kept_len = 0;
    for character in text.chars() {
        let start = out.len();
        push_escaped(&mut out, character);
        // Combining marks count too, or there could be any number of them.
        columns += out[start..].width().max(1);
        if columns > max_columns {
            out.truncate(kept_len);
            return out + DOTS;
        }
        if columns + DOTS.len() <= max_columns {
            kept_len = out.len();
        }
    }
    out
}

fn push_escaped(out: &mut String, character: char) {
    use GeneralCategory::{Control, Format, LineSeparator, ParagraphSeparator};
    let is_format = matches!(
        get_general_category(character),
        Control | Format | LineSeparator | ParagraphSeparator
    );
    // Unicode's other default ignorable characters, except the selectors of an emoji's style.
    let is_ignorable = matches!(
        u32::from(character),
        0x34f | 0x115f | 0x1160 | 0x17b4 | 0x17b5 | 0x180b..=0x180f | 0x2065 | 0x3164
            | 0xfe00..=0xfe0d | 0xffa0 | 0xfff0..=0xfff8 | 0xe0000..=0xe0fff
    );
    if is_format || is_ignorable {
        out.extend(character.escape_unicode());
    } else {
        out.push(character);
    }
}
