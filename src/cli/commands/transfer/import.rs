//! `import`: restores an export, or imports the dump of another system.

mod export_file;
mod pages;
mod report;
mod rows;
mod summary;

use std::fs::File;
use std::io::{Cursor, Read, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::de::IgnoredAny;

use self::rows::{Overdue, RowOptions};
use super::dump::{Dump, HEADING, MAX_DUMP_BYTES, RowArgs};
use crate::acl::ProxyAccount;
use crate::api::rows::RowsQuery;
use crate::api::transfer::ImportQuery;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::value_parsers::one_of;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::util::line_reader::LineReader;

/// How much of the input decides what it is. That is more than a message of a stock broker.
const START_BYTES: u64 = 8 << 20;
const OVERDUE: [(&str, Overdue); 2] = [("deliver", Overdue::Deliver), ("skip", Overdue::Skip)];

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File written by `export`, or a dump [default: stdin].
    file: Option<PathBuf>,

    /// Also import messages that were transferred to another proxy, or whose cancel records are
    /// missing, and ignore peers that give no result. Use only if the messages are known to be
    /// lost. For a dump, also import rows whose cancel or delivery would no longer be known.
    #[arg(long)]
    again: bool,

    /// Import although a peer is unreachable. Messages that it has cancelled are restored, and
    /// those that it holds become duplicates.
    #[arg(long)]
    ignore_peers: bool,

    /// Also bring back a named message of the export whose successors an operator has cancelled.
    /// What its application has cancelled stays cancelled. 55 minutes after the operator's cancel,
    /// that can no longer be told, and it needs --again.
    #[arg(long)]
    restore_replaced: bool,

    #[command(flatten)]
    rows: RowArgs,

    /// What to do with rows whose due time has passed. Required if there are any.
    #[arg(long, value_parser = one_of(OVERDUE), help_heading = HEADING)]
    overdue: Option<Overdue>,

    /// Show the first messages and the due times, and validate all rows. Imports nothing.
    #[arg(long, help_heading = HEADING)]
    dry_run: bool,

    /// Access key for signing the rows, if the brokers have ACL enabled.
    #[arg(long, value_name = "KEY", requires = "secret_key_file", help_heading = HEADING)]
    access_key: Option<String>,

    /// File that contains only the secret key for --access-key.
    #[arg(long, value_name = "FILE", requires = "access_key", help_heading = HEADING)]
    secret_key_file: Option<PathBuf>,
}

struct Input {
    name: String,
    reader: Box<dyn Read>,
    /// `None` for a pipe.
    modified_ms: Option<EpochMs>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Export,
    /// An empty or damaged file. The reader that the flags ask for explains it.
    Unreadable,
    PlainRows,
    NotJson,
}

pub(super) async fn run(proxy: &AdminOptions, args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let Input { name, mut reader, modified_ms } = open(args.file.as_deref())?;
    let mut bytes = Vec::new();
    reader.by_ref().take(START_BYTES).read_to_end(&mut bytes).with_context(|| name.clone())?;
    let [again, ignore_peers, dry_run] =
        [args.again, args.ignore_peers, args.dry_run].map(|it| it.then_some(true));
    match content_of(&bytes) {
        _ if args.rows.has_templates() => {}
        Content::PlainRows => {}
        Content::Unreadable if args.has_row_flags() => {}
        Content::NotJson => {
            bail!(
                "{name} is not an export; to import its rows, add --topic, --due, --body and --as-of"
            )
        }
        Content::Export | Content::Unreadable => {
            ensure!(
                !args.has_row_flags(),
                "{name} looks like an export, which takes only --again, --ignore-peers and \
                 --restore-replaced; to import its lines as rows, add --topic, --due and --body"
            );
            let restore_replaced = args.restore_replaced.then_some(true);
            let query = ImportQuery { again, ignore_peers, restore_replaced };
            return export_file::import(proxy, Cursor::new(bytes).chain(reader), &name, &query)
                .await;
        }
    }

    ensure!(!args.restore_replaced, "--restore-replaced needs an export, but {name} has rows");
    let remaining = MAX_DUMP_BYTES + 1 - bytes.len() as u64;
    reader.take(remaining).read_to_end(&mut bytes).with_context(|| name.clone())?;
    let limit = MAX_DUMP_BYTES >> 20;
    ensure!(bytes.len() as u64 <= MAX_DUMP_BYTES, "{name} is larger than {limit} MiB; split it");
    let now_ms = SystemClock::new().wall_ms();
    let dump = Dump::new(&bytes, modified_ms, &args.rows, now_ms).with_context(|| name.clone())?;
    drop(bytes);
    let (key, secret_file) = (args.access_key.as_deref(), args.secret_key_file.as_deref());
    let options = RowOptions {
        query: RowsQuery { dry_run, again, ignore_peers },
        overdue: args.overdue,
        account: ProxyAccount::read_if_given(key, secret_file)?,
        now_ms,
    };
    rows::import(proxy, &dump, &name, &options).await
}

impl ImportArgs {
    fn has_row_flags(&self) -> bool {
        self.rows.is_given() || self.overdue.is_some() || self.dry_run || self.access_key.is_some()
    }
}

fn open(path: Option<&Path>) -> anyhow::Result<Input> {
    let Some(path) = path.filter(|path| *path != Path::new("-")) else {
        return Ok(Input {
            name: "stdin".to_owned(),
            reader: Box::new(stdin()),
            modified_ms: None,
        });
    };
    let name = path.display().to_string();
    let file = File::open(path).with_context(|| name.clone())?;
    let modified = file.metadata().ok().filter(|it| it.is_file()).and_then(|it| it.modified().ok());
    let since_1970 = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    let modified_ms = since_1970.and_then(|it| EpochMs::try_from(it.as_millis()).ok());
    Ok(Input { name, reader: Box::new(file), modified_ms })
}

/// Decides by the first JSON object, because a shell may have saved a notice before it.
fn content_of(start: &[u8]) -> Content {
    type Object = std::collections::BTreeMap<String, IgnoredAny>;
    const EXPORT_FIELDS: [&str; 3] = ["id", "queue", "messages"];
    let Ok(mut lines) = LineReader::new(start) else { return Content::Unreadable };
    let (mut has_text, mut has_brace) = (false, false);
    while let Ok(Some((_, line))) = lines.next_line() {
        if let Ok(object) = serde_json::from_slice::<Object>(line) {
            let is_export = EXPORT_FIELDS.iter().any(|field| object.contains_key(*field));
            return if is_export { Content::Export } else { Content::PlainRows };
        }
        has_text = true;
        has_brace |= matches!(line, [b'{' | b'[', ..]) || line.contains(&0);
    }
    if has_text && !has_brace { Content::NotJson } else { Content::Unreadable }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_object_tells_an_export_from_rows() {
        let row = r#"{"topic":"T","dueMs":1,"body":"b"}"#;
        for (text, expected) in [
            (r#"{"id":"1","topic":"T"}"#, Content::Export),
            (r#"{"topic":"T","queue":0}"#, Content::Export),
            (r#"{"messages":0,"complete":true}"#, Content::Export),
            ("nohup: ignoring input\n{\"id\":\"1\"}", Content::Export),
            (r#"{"id":"1","top"#, Content::Unreadable),
            ("\n", Content::Unreadable),
            (&format!("[{row}]"), Content::Unreadable),
            (row, Content::PlainRows),
            (&format!("\u{feff}\r\n{row}\r\n"), Content::PlainRows),
            ("order_id,close_at\n7,1800000000", Content::NotJson),
        ] {
            assert_eq!(content_of(text.as_bytes()), expected, "{text}");
        }
    }
}
