//! Splits JSON into its objects: one on each line, or a document as database clients export it.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::Deserializer;
use serde_json::value::RawValue;

/// The source of each object, with the number of its line or, in a document, its own.
type Objects<'a> = Box<dyn Iterator<Item = anyhow::Result<(usize, &'a str)>> + 'a>;

/// Whether `text` starts with an array of objects, or with an indented object.
pub(super) fn is_document(text: &str) -> bool {
    let Some((_, first)) = numbered_lines(text).next() else { return false };
    let in_array = first.strip_prefix('[').map(str::trim_start);
    first == "{" || in_array.is_some_and(|rest| matches!(rest, "" | "]") || rest.starts_with('{'))
}

/// Stop after an error.
pub(super) fn objects(text: &str) -> Objects<'_> {
    if !is_document(text) {
        return Box::new(numbered_lines(text).map(Ok));
    }
    let values: Result<Vec<&RawValue>, _> = Deserializer::from_str(text).into_iter().collect();
    match values.context("the JSON is broken, so the file may be cut off") {
        Ok(values) => {
            let sources = values.into_iter().flat_map(elements).map(RawValue::get);
            Box::new((1..).zip(sources).map(Ok))
        }
        Err(err) => Box::new(std::iter::once(Err(err))),
    }
}

/// Navicat and DBeaver put the array under a single key. Any other object stands for itself.
fn elements(value: &RawValue) -> Vec<&RawValue> {
    let wrapped = || {
        let object: BTreeMap<String, Vec<&RawValue>> = serde_json::from_str(value.get()).ok()?;
        if object.len() == 1 { object.into_values().next() } else { None }
    };
    serde_json::from_str(value.get()).ok().or_else(wrapped).unwrap_or_else(|| vec![value])
}

/// The lines that are not blank, trimmed. Joining files leaves byte order marks in them.
pub(super) fn numbered_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}
