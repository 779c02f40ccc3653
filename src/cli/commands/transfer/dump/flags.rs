//! The flags of `import` that turn the records of a dump into rows.

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;

pub(crate) const HEADING: &str = "Dumps of other systems";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Csv,
    Mysql,
    Redis,
    Jsonl,
}

const FORMATS: [(&str, Format); 4] = [
    ("csv", Format::Csv),
    ("mysql", Format::Mysql),
    ("redis", Format::Redis),
    ("jsonl", Format::Jsonl),
];

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Default, Args)]
pub(crate) struct RowArgs {
    /// Topic of each row. In a template, {FIELD} stands for the row's value: a column's name or
    /// number, a key of a JSON line, or a path into a JSON value, such as {member.orderId}. Other
    /// braces are text, and {{} is an opening brace.
    #[arg(long, value_name = "TEMPLATE", requires = "due", help_heading = HEADING)]
    pub(super) topic: Option<String>,

    /// SCHEDULE_NAME of each row, such as 'payment-timeout:{order_id}'. A send, cancel or delivery
    /// of that name after the dump wins over the row.
    #[arg(long, value_name = "TEMPLATE", requires = "due", help_heading = HEADING)]
    pub(super) name: Option<String>,

    /// Due time of each row, such as '{close_at}': a date, or seconds, milliseconds, microseconds
    /// or nanoseconds since 1970.
    #[arg(
        long,
        value_name = "TEMPLATE",
        requires_all = ["topic", "body", "as_of"],
        help_heading = HEADING
    )]
    pub(super) due: Option<String>,

    /// Body of each row, such as '{"orderId":{order_id}}'. In a JSON body, a value within quotes is
    /// escaped, and any other must be one JSON value.
    #[arg(long, value_name = "TEMPLATE", requires = "due", help_heading = HEADING)]
    pub(super) body: Option<String>,

    /// Message tag of each row.
    #[arg(long, value_name = "TEMPLATE", requires = "due", help_heading = HEADING)]
    pub(super) tag: Option<String>,

    /// Message keys of each row, separated by spaces.
    #[arg(long, value_name = "TEMPLATE", requires = "due", help_heading = HEADING)]
    pub(super) keys: Option<String>,

    /// Another property of each row. Can be repeated.
    #[arg(
        long,
        value_name = "NAME=TEMPLATE",
        requires = "due",
        value_parser = property,
        help_heading = HEADING
    )]
    pub(super) property: Vec<(String, String)>,

    /// Time of the dump, such as '2027-01-08 20:00 +08:00': the last moment at which the old store
    /// had every change. An earlier time is safe. A repeated import needs the same one.
    #[arg(long, value_name = "TIME", help_heading = HEADING)]
    pub(super) as_of: Option<String>,

    /// Time zone of the dates that have none, such as Asia/Shanghai or +08:00.
    #[arg(long, allow_hyphen_values = true, help_heading = HEADING)]
    pub(super) zone: Option<String>,

    /// Format of the dump. csv may have commas, semicolons or tabs; mysql has backslash escapes, as
    /// from mysql -B or INTO OUTFILE; redis is the output of ZRANGE KEY 0 -1 WITHSCORES, with the
    /// fields member and score [default: by content].
    #[arg(long, requires = "due", value_parser = one_of(FORMATS), help_heading = HEADING)]
    pub(super) format: Option<Format>,

    /// Names of the columns, if the dump has no header.
    #[arg(
        long,
        value_name = "A,B",
        requires = "due",
        value_delimiter = ',',
        help_heading = HEADING
    )]
    pub(super) columns: Vec<String>,
}

impl RowArgs {
    pub(crate) fn has_templates(&self) -> bool {
        self.due.is_some()
    }

    /// Whether a flag is given that an export has no use for.
    pub(crate) fn is_given(&self) -> bool {
        self.has_templates() || self.as_of.is_some() || self.zone.is_some()
    }
}

fn property(text: &str) -> Result<(String, String), Invalid> {
    match text.split_once('=') {
        Some((name, template)) if !name.is_empty() => Ok((name.to_owned(), template.to_owned())),
        _ => Err(Invalid("expected NAME=TEMPLATE, such as 'region={region}'".to_owned())),
    }
}
