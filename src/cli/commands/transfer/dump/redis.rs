//! Reads what `redis-cli ZRANGE KEY 0 -1 WITHSCORES` writes to a file: members and scores on
//! alternating lines or, with `--csv`, on one line with C escapes.

use anyhow::{Context, bail, ensure};
use serde::de::IgnoredAny;

use super::due_time::is_digits;
use super::record::{Node, Record, Records, Value};

pub(super) const COLUMNS: [&str; 2] = ["member", "score"];
/// The start of what Java's `ObjectOutputStream` writes, the default of Spring's `RedisTemplate`.
pub(super) const JAVA_MAGIC: &[u8] = b"\xAC\xED";
pub(super) const BINARY_MEMBER: &str = "is binary, such as a serialized Java object: let the \
    application read the set, and write it as CSV or JSON Lines";
const COMMAND: &str = "redis-cli --csv ZRANGE KEY 0 -1 WITHSCORES";

struct Pair {
    /// With `--csv`, the number of the member.
    line: usize,
    member: Vec<u8>,
    score: String,
}

pub(super) fn columns() -> [String; 2] {
    COLUMNS.map(str::to_owned)
}

pub(super) fn starts_with_pair(text: &str) -> bool {
    matches!(pairs(text).next(), Some(Ok(_)))
}

/// Fails unless all of `text` is members with scores. `is_declared` is whether the user says so.
pub(super) fn check_pairs(text: &str, is_declared: bool) -> anyhow::Result<()> {
    let mut are_alike = true;
    for pair in pairs(text) {
        let Pair { member, score, .. } = pair?;
        are_alike &= member.len() == score.len()
            && member.get(..2) == score.as_bytes().get(..2)
            && str::from_utf8(&member).is_ok_and(is_digits);
    }
    // Numeric ids can pass for times.
    ensure!(
        is_declared || !are_alike,
        "members and scores are similar numbers, as if WITHSCORES were missing: dump with \
         {COMMAND}, or if you did, add --format redis"
    );
    Ok(())
}

pub(super) fn records(text: &str) -> Records<'_> {
    Box::new(pairs(text).map(|pair| {
        let Pair { line, member, score } = pair?;
        let values = match String::from_utf8(member) {
            Ok(member) => Ok(vec![Node::new(member_value(member)), Node::new(Value::Cell(score))]),
            Err(_) => Err(format!("member {BINARY_MEMBER}")),
        };
        Ok(Record { line, values })
    }))
}

/// A JSON serializer puts a string in quotes, which the application never sees.
fn member_value(member: String) -> Value {
    let is_string = member.starts_with('"') && serde_json::from_str::<IgnoredAny>(&member).is_ok();
    if is_string { Value::Json(member) } else { Value::Cell(member) }
}

/// Stop after an error.
fn pairs(text: &str) -> impl Iterator<Item = anyhow::Result<Pair>> {
    let text = text.trim_end();
    let is_csv =
        text.starts_with('"') && split_item(text).is_some_and(|(_, it)| it.starts_with(','));
    let (mut items, unit, step): (Box<dyn Iterator<Item = _>>, _, _) = match is_csv {
        true => (Box::new(csv_items(text)), "member", 1),
        false => (Box::new(text.lines().map(|line| Some(line.into()))), "line", 2),
    };
    (1..).step_by(step).map_while(move |line| {
        let (member, score) = (items.next()?, items.next());
        Some(to_pair(line, member, score).with_context(|| format!("{unit} {line}")))
    })
}

fn to_pair(
    line: usize,
    member: Option<Vec<u8>>,
    score: Option<Option<Vec<u8>>>,
) -> anyhow::Result<Pair> {
    let (Some(member), false) = (member, score == Some(None)) else {
        bail!("its quotes or escapes are broken, so the file may be cut off: dump with {COMMAND}");
    };
    let score = score.flatten().and_then(|score| String::from_utf8(score).ok());
    match score.filter(|score| score.trim().parse::<f64>().is_ok()) {
        Some(score) => Ok(Pair { line, member, score }),
        None => bail!("no score follows the member: dump with {COMMAND}"),
    }
}

/// The items of all lines, so that the dumps of several keys can be joined. `None` is malformed.
fn csv_items(mut text: &str) -> impl Iterator<Item = Option<Vec<u8>>> {
    std::iter::from_fn(move || {
        if text.is_empty() {
            return None;
        }
        let (item, rest) = split_item(text).unzip();
        let rest = rest.unwrap_or_default();
        text = rest.strip_prefix(',').unwrap_or(rest).trim_start();
        Some(item)
    })
}

/// The first item, and the text after it. With RESP3, scores have no quotes.
fn split_item(text: &str) -> Option<(Vec<u8>, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (item, rest) = text.split_at(text.find([',', '\n']).unwrap_or(text.len()));
        return Some((item.into(), rest));
    };
    let mut item = Vec::new();
    let mut bytes = quoted.bytes();
    loop {
        item.push(match bytes.next()? {
            b'"' => return Some((item, &quoted[quoted.len() - bytes.len()..])),
            b'\\' => match bytes.next()? {
                escaped @ (b'\\' | b'"') => escaped,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'a' => 7,
                b'b' => 8,
                b'x' => {
                    let digits = [bytes.next()?, bytes.next()?];
                    u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
                }
                _ => return None,
            },
            b'\n' => return None,
            byte => byte,
        });
    }
}
