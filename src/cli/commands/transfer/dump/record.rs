//! The values of one record of a dump, whatever its format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::intercept::delay::Excerpt;

const MAX_LISTED_NAMES: usize = 30;

pub(super) struct Record {
    pub(super) line: usize,
    /// One for each column, or why the record is rejected.
    pub(super) values: Result<Vec<Value>, String>,
}

pub(super) type Records<'a> = Box<dyn Iterator<Item = anyhow::Result<Record>> + 'a>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    /// Text without a type.
    Cell(String),
    /// The source of one JSON value, so that a long number keeps its digits.
    Json(String),
}

impl Value {
    pub(super) fn of_cell(text: String) -> Self {
        if matches!(text.as_str(), "NULL" | "\\N") { Self::Null } else { Self::Cell(text) }
    }

    /// The content of a JSON string, and any other value as it is written. `None` for NULL.
    pub(super) fn text(&self) -> Result<Option<Cow<'_, str>>, &'static str> {
        match self {
            Self::Null => Ok(None),
            Self::Json(source) if source.starts_with('"') => match serde_json::from_str(source) {
                Ok(text) => Ok(Some(Cow::Owned(text))),
                Err(_) => Err("has an escape that is half of a character"),
            },
            Self::Cell(text) | Self::Json(text) => Ok(Some(Cow::Borrowed(text))),
        }
    }

    /// The value at a path of keys that are joined by dots. An error is a predicate for the path.
    pub(super) fn at(&self, path: &str) -> Result<Self, String> {
        let mut value = Cow::Borrowed(self);
        let mut rest = Some(path);
        while let Some(path) = rest {
            let Some(text) = value.text()? else { break };
            let object: BTreeMap<String, &RawValue> =
                serde_json::from_str(&text).map_err(|_| {
                    format!("is missing, because {} is not a JSON object", Excerpt(text.as_bytes()))
                })?;
            let (key, deeper) = match path.split_once('.') {
                Some((key, deeper)) if !object.contains_key(path) => (key, Some(deeper)),
                _ => (path, None),
            };
            let found = match object.get(key).map(|it| it.get()) {
                None => return Err(format!("is missing; the keys are {}", list(object.keys()))),
                Some("null") => Self::Null,
                Some(source) => Self::Json(source.to_owned()),
            };
            (value, rest) = (Cow::Owned(found), deeper);
        }
        Ok(value.into_owned())
    }
}

/// The names of keys or columns, for a message.
pub(super) fn list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let rest = if names.len() > MAX_LISTED_NAMES { ", ..." } else { "" };
    let names = names.take(MAX_LISTED_NAMES).map(|name| Excerpt(name.as_bytes()).to_string());
    names.collect::<Vec<_>>().join(", ") + rest
}
