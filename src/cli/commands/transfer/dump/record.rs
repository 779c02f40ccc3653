//! The values of one record of a dump, whatever its format.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::intercept::delay::Excerpt;

const MAX_LISTED_NAMES: usize = 30;

pub(super) struct Record {
    pub(super) line: usize,
    /// One for each column, or why the record is rejected.
    pub(super) values: Result<Vec<Node>, String>,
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
}

/// A value, which is parsed as a JSON object when a path first leads into it.
pub(super) struct Node {
    pub(super) value: Value,
    children: OnceCell<Result<BTreeMap<String, Self>, String>>,
}

impl Node {
    pub(super) fn new(value: Value) -> Self {
        Self { value, children: OnceCell::new() }
    }

    /// The value at a path of keys that are joined by dots. An error is a predicate for the path.
    pub(super) fn at(&self, path: &str) -> Result<Value, String> {
        if self.value == Value::Null {
            return Ok(Value::Null);
        }
        let children =
            self.children.get_or_init(|| self.parse()).as_ref().map_err(String::clone)?;
        if let Some(child) = children.get(path) {
            return Ok(child.value.clone());
        }
        match path.split_once('.').and_then(|(key, rest)| Some((children.get(key)?, rest))) {
            Some((child, rest)) => child.at(rest),
            None => Err(format!("is missing; the keys are {}", list(children.keys()))),
        }
    }

    fn parse(&self) -> Result<BTreeMap<String, Self>, String> {
        let text = self.value.text()?.unwrap_or_default();
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(&text).map_err(|_| {
            format!("is missing, because {} is not a JSON object", Excerpt(text.as_bytes()))
        })?;
        let child = |source: &str| match source {
            "null" => Self::new(Value::Null),
            _ => Self::new(Value::Json(source.to_owned())),
        };
        Ok(object.into_iter().map(|(key, source)| (key, child(source.get()))).collect())
    }
}

/// The names of keys or columns, for a message.
pub(super) fn list<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let rest = if names.len() > MAX_LISTED_NAMES { ", ..." } else { "" };
    let names = names.take(MAX_LISTED_NAMES).map(|name| Excerpt(name.as_bytes()).to_string());
    names.collect::<Vec<_>>().join(", ") + rest
}
