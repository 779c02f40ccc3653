//! Reads the dump of another system's timers as rows. Does no I/O.
//!
//! A format splits the text into records, and the templates of the flags map each record to a row.
//! Without templates, each line is a row already.

mod due_time;
mod escaped;
mod flags;
mod formats;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod json;
mod mapping;
mod record;
mod redis;
mod table;
mod template;
#[cfg(test)]
mod tests;
mod unsupported;

use anyhow::{Context, anyhow, bail, ensure};

use self::due_time::{TimeError, Zone, parse_as_of};
pub(crate) use self::flags::{HEADING, RowArgs};
use self::formats::Layout;
use self::mapping::{Mapping, MappingError};
use self::record::Record;
use crate::clock::EpochMs;
use crate::config::times::{parse_time, utc};
use crate::intercept::delay::Excerpt;
use crate::intercept::schedule::check_name;
use crate::timers::export_format::Row;
use crate::util::text_file::decode;

pub(crate) const MAX_DUMP_BYTES: u64 = 512 << 20;
/// How far the clock of the machine that wrote the dump may be behind.
const CLOCK_MARGIN_MS: i64 = 60_000;

pub(crate) struct Dump {
    text: String,
    /// `None` for plain rows.
    templates: Option<(Layout, Mapping)>,
    as_of_ms: Option<EpochMs>,
    now_ms: EpochMs,
}

#[derive(Debug)]
pub(crate) struct DumpRow {
    /// The line on which it starts, from 1. For `redis-cli --csv` and a JSON document, its own
    /// number.
    pub(crate) line: usize,
    /// The row, or why it is rejected.
    pub(crate) row: Result<Row, String>,
}

impl Dump {
    /// Fails for what concerns the whole file or the flags. `modified_ms` is the file's time.
    pub(crate) fn new(
        bytes: &[u8],
        modified_ms: Option<EpochMs>,
        args: &RowArgs,
        now_ms: EpochMs,
    ) -> anyhow::Result<Self> {
        let zone = args.zone.as_deref().map(Zone::parse).transpose().context("--zone")?;
        let written_ms = modified_ms.map_or(now_ms, |at_ms| at_ms.min(now_ms));
        let as_of = args.as_of.as_deref().map(|it| time_of_dump(it, zone.as_ref(), written_ms));
        let as_of_ms = as_of.transpose().context("--as-of")?;
        let mapping = args.has_templates().then(|| Mapping::new(args, zone)).transpose()?;

        unsupported::check_bytes(bytes)?;
        let text = decode(bytes)?;
        // A value may have a carriage return, so it ends lines only in a file without line feeds.
        let text = if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") };
        if !redis::starts_with_pair(&text) {
            unsupported::check_text(&text)?;
        }
        let templates = match mapping {
            Some(mapping) => Some((Layout::new(&text, args, &mapping)?, mapping)),
            None => None,
        };
        Ok(Self { text, templates, as_of_ms, now_ms })
    }

    pub(crate) fn describe_format(&self) -> String {
        match &self.templates {
            Some((layout, _)) => layout.describe(),
            None => "plain rows".to_owned(),
        }
    }

    /// Can be called again. An error ends the command. [`Row::to_send`] accepts each row.
    pub(crate) fn rows(&self) -> Box<dyn Iterator<Item = anyhow::Result<DumpRow>> + '_> {
        match &self.templates {
            Some((layout, mapping)) => Box::new(layout.records(&self.text).map(move |record| {
                let Record { line, values } = record?;
                let row = match values.map(|it| mapping.to_row(&|field| layout.get(&it, field))) {
                    Ok(Ok(row)) => Ok(row),
                    Err(cause) | Ok(Err(MappingError::Rejected(cause))) => Err(cause),
                    Ok(Err(MappingError::Fatal(cause))) => bail!("line {line}: {cause}"),
                };
                self.complete(line, row)
            })),
            None => Box::new(json::objects(&self.text).map(|object| {
                let (line, text) = object?;
                let row = Row::parse_undated(text.as_bytes());
                self.complete(line, row.map_err(|err| err.to_string()))
            })),
        }
    }

    /// Adds the time of the dump, and applies the checks that need no proxy.
    fn complete(&self, line: usize, mut row: Result<Row, String>) -> anyhow::Result<DumpRow> {
        if let Ok(Row { accepted_ms: accepted_ms @ 0, .. }) = &mut row {
            *accepted_ms = self.as_of_ms.with_context(|| {
                format!("line {line} has no `acceptedMs`: give the time of the dump with --as-of")
            })?;
        }
        let row = row.and_then(|row| {
            if let Some(name) = row.name().map(str::as_bytes) {
                check_name(name).map_err(|cause| format!("the name {} {cause}", Excerpt(name)))?;
            }
            row.check(self.now_ms).map_err(|err| err.to_string())?;
            Ok(row)
        });
        Ok(DumpRow { line, row })
    }
}

/// A time that is too late would let a row outlive its cancel. It usually has the wrong zone.
fn time_of_dump(text: &str, zone: Option<&Zone>, written_ms: EpochMs) -> anyhow::Result<EpochMs> {
    let is_relative = parse_time(text, 0).is_ok_and(|at_ms| parse_time(text, 1) != Ok(at_ms));
    ensure!(
        !is_relative,
        "{text} is relative, but a repeated import needs the same time: give the date of the \
         dump, such as '2027-01-08 20:00 +08:00'"
    );
    let as_of_ms = parse_as_of(text, zone).map_err(|err| match err {
        TimeError::NoZone => anyhow!("{text} has no time zone: add an offset, such as +08:00"),
        TimeError::Invalid(cause) => anyhow!("{text} {cause}"),
    })?;
    ensure!(
        as_of_ms <= written_ms.saturating_add(CLOCK_MARGIN_MS),
        "{} is after the dump was written, at {}: check the time and its zone",
        utc(as_of_ms),
        utc(written_ms)
    );
    Ok(as_of_ms)
}
