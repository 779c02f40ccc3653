//! Reads the dump of another system's timers as rows. Does no I/O.

mod flags;

use anyhow::ensure;

pub(crate) use self::flags::RowArgs;
use crate::clock::EpochMs;
use crate::timers::export_format::Row;
use crate::util::text_file::decode_lines;

pub(crate) const MAX_DUMP_BYTES: u64 = 512 << 20;

pub(crate) struct Dump {
    text: String,
}

#[derive(Debug)]
pub(crate) struct DumpRow {
    pub(crate) line: usize,
    /// The row, or why it is rejected.
    pub(crate) row: Result<Row, String>,
}

impl Dump {
    /// Fails for what concerns the whole file or the flags.
    pub(crate) fn new(
        bytes: &[u8],
        _modified_ms: Option<EpochMs>,
        args: &RowArgs,
        _now_ms: EpochMs,
    ) -> anyhow::Result<Self> {
        ensure!(!args.has_templates(), "templates are not supported");
        Ok(Self { text: decode_lines(bytes)? })
    }

    pub(crate) fn describe_format(&self) -> String {
        "plain rows".to_owned()
    }

    /// Can be called again. An error ends the command.
    pub(crate) fn rows(&self) -> Box<dyn Iterator<Item = anyhow::Result<DumpRow>> + '_> {
        let lines = (1..).zip(self.text.lines()).filter(|(_, text)| !text.trim().is_empty());
        Box::new(lines.map(|(line, text)| {
            Ok(DumpRow { line, row: Row::parse(text.as_bytes()).map_err(|err| err.to_string()) })
        }))
    }
}
