//! Recognizes files that are often mistaken for a dump, and says how to get one.

use anyhow::bail;

use super::due_time::is_digits;
use super::redis::{BINARY_MEMBER, JAVA_MAGIC};
use crate::intercept::delay::Excerpt;

const DUMP_SQL: &str = "dump with mysql -B -e QUERY, or psql --csv -c QUERY";
const DUMP_REDIS: &str = "dump with redis-cli --csv ZRANGE KEY 0 -1 WITHSCORES > FILE";
const ERRORS: [&str; 8] =
    ["(error)", "ERR ", "ERROR ", "ERROR,\"", "WRONGTYPE ", "NOAUTH ", "NOPERM ", "MOVED "];
const SQL: [&str; 5] = ["--", "/*", "INSERT INTO ", "CREATE TABLE ", "DROP TABLE "];

pub(super) fn check_bytes(bytes: &[u8]) -> anyhow::Result<()> {
    match bytes {
        [b'P', b'K', 3, 4, ..] => {
            bail!("the file is a workbook or a zip archive: save it as CSV UTF-8, or unpack it")
        }
        [0xD0, 0xCF, 0x11, 0xE0, ..] => bail!("the file is a workbook: save it as CSV UTF-8"),
        [0x1F, 0x8B, ..] => bail!("the file is compressed: unpack it with gunzip"),
        _ if bytes.starts_with(b"REDIS00") => bail!("the file is a Redis snapshot: {DUMP_REDIS}"),
        _ if bytes.starts_with(JAVA_MAGIC) => bail!("the first member {BINARY_MEMBER}"),
        _ => Ok(()),
    }
}

pub(super) fn check_text(text: &str) -> anyhow::Result<()> {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let (first, second, last) = (lines.next(), lines.next(), lines.next_back());
    let is_empty = |line: &str| second.is_none() && matches!(line, "(empty array)" | "[]");
    let Some(first) = first.filter(|line| !is_empty(line)) else {
        bail!(
            "the file is empty: the query has failed or found nothing, or the key does not exist"
        );
    };
    let starts_with_any = |starts: &[&str]| starts.iter().any(|start| first.starts_with(start));
    if second.is_none() && starts_with_any(&ERRORS) {
        bail!("the file has an error instead of a dump: {}", Excerpt(first.as_bytes()));
    }
    if first.starts_with("1) ") {
        bail!("the file has redis-cli's numbered output for a terminal: {DUMP_REDIS}");
    }
    if starts_with_any(&["+--", "-[ RECORD", "*****"]) || second.is_some_and(is_rule) {
        bail!("the file is a table that is drawn for a terminal: {DUMP_SQL}");
    }
    if last.or(second).is_some_and(is_row_count) {
        bail!("the file ends with psql's row count, so its values are not quoted: {DUMP_SQL}");
    }
    if starts_with_any(&SQL) {
        bail!("the file has SQL statements: {DUMP_SQL}");
    }
    if starts_with_any(&["[\"", "[[\""]) {
        bail!("the file is a JSON array, as from redis-cli --json: {DUMP_REDIS}");
    }
    Ok(())
}

/// The line below a header: `----+----`.
fn is_rule(line: &str) -> bool {
    line.contains("---") && line.chars().all(|it| matches!(it, '-' | '+' | '|' | ' '))
}

/// `(3 rows)`, in any language.
fn is_row_count(line: &str) -> bool {
    let words = line.strip_prefix('(').and_then(|line| line.strip_suffix(')')?.split_once(' '));
    words.is_some_and(|(count, noun)| is_digits(count) && noun.chars().all(char::is_alphabetic))
}
