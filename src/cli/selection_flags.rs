//! The flags with which `list`, `export`, `cancel` and `reschedule` select messages.

use clap::Args;

use super::value_parsers::time;
use crate::api::selection::{SelectionQuery, SeriesFilter};

// No doc comment: clap would use it as the description of each command.
#[derive(Debug, Args)]
pub(crate) struct SelectionArgs {
    /// Select only this topic.
    #[arg(long)]
    pub(crate) topic: Option<String>,
    /// Select messages due at or after this time: a date (2026-12-20T03:30:00+08:00), Unix
    /// milliseconds, or a duration from now (30m, -1h).
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) from: Option<String>,
    /// Select messages due before this time, in the same formats as --from.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) to: Option<String>,
    /// Select only messages with this tag.
    #[arg(long)]
    pub(crate) tag: Option<String>,
    /// Select messages sent at or after this time, in the same formats as --from.
    #[arg(long, value_name = "TIME", value_parser = time)]
    sent_from: Option<String>,
    /// Select messages sent before this time, in the same formats as --from.
    #[arg(long, value_name = "TIME", value_parser = time)]
    sent_to: Option<String>,
    /// Select messages from the producer at this IP address, with or without its port.
    #[arg(long, value_name = "ADDRESS")]
    client: Option<String>,
    /// Select messages whose name or key contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Whether to select series [default: include, but exclude with --all].
    #[arg(long, value_name = "WHICH")]
    series: Option<SeriesFilter>,
}

impl From<SelectionArgs> for SelectionQuery {
    fn from(args: SelectionArgs) -> Self {
        let SelectionArgs { topic, from, to, tag, sent_from, sent_to, client, contains, series } =
            args;
        Self { topic, from, to, tag, sent_from, sent_to, client, contains, series }
    }
}
