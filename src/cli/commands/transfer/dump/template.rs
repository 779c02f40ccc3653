//! Templates such as `payment-timeout:{order_id}` and `{"orderId":{order_id}}`.
//!
//! A value is inserted once and never scanned again. In JSON, it cannot change what surrounds it.

use anyhow::bail;
use serde::de::IgnoredAny;

use super::record::Value;
use crate::intercept::delay::Excerpt;

const LITERAL_BRACE: &str = "{{}";

/// Returns the value of a field in the current record, or why the record is rejected.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Result<Value, String>;

/// What a value becomes in the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Text,
    Time,
    /// A part of a topic or name, which must be as the application spells it.
    Identifier,
    Key,
    JsonString,
    JsonValue,
}

#[derive(Debug)]
enum Part {
    Text(String),
    Field(String, Role),
}

#[derive(Debug)]
pub(super) struct Template(Vec<Part>);

impl Template {
    pub(super) fn new(source: &str, role: Role) -> Self {
        let mut parts = Vec::new();
        let mut rest = source;
        while !rest.is_empty() {
            let (part, len) = if rest.starts_with(LITERAL_BRACE) {
                (Part::Text("{".to_owned()), LITERAL_BRACE.len())
            } else if let Some(field) = leading_field(rest) {
                (Part::Field(field.to_owned(), role), field.len() + "{}".len())
            } else {
                let mut braces = rest.match_indices('{').map(|(at, _)| at);
                let len = braces.find(|at| *at > 0).unwrap_or(rest.len());
                (Part::Text(rest[..len].to_owned()), len)
            };
            parts.push(part);
            rest = &rest[len..];
        }
        Self(parts)
    }

    /// A JSON object or array gets JSON values. Any other body is text.
    pub(super) fn for_body(source: &str) -> anyhow::Result<Self> {
        let mut json = Self::new(source, Role::JsonValue);
        // Neither stand-in can continue an escape or a number, so no value can.
        let (mut sample, mut is_in_string, mut is_escaped) = (String::new(), false, false);
        for part in &mut json.0 {
            match part {
                Part::Text(text) => {
                    for character in text.chars() {
                        is_in_string ^= character == '"' && !is_escaped;
                        is_escaped = character == '\\' && !is_escaped;
                    }
                    sample += text;
                }
                Part::Field(_, role) if is_in_string => {
                    *role = Role::JsonString;
                    sample += "~";
                }
                Part::Field(..) => sample += "null",
            }
        }
        let compact: String = sample.split_whitespace().collect();
        let has_object = compact.trim_start_matches('[').starts_with('{');
        let is_meant_as_json =
            has_object && compact.contains([':', '"']) && !source.starts_with(LITERAL_BRACE);
        match serde_json::from_str::<IgnoredAny>(&sample) {
            Ok(_) if compact.starts_with(['{', '[']) => Ok(json),
            Err(_) if is_meant_as_json => bail!(
                "{source} is not valid JSON: write it like '{{\"orderId\":{{order_id}}}}', in \
                 single quotes for the shell; for other text, write the first brace as \
                 {LITERAL_BRACE}"
            ),
            _ => Ok(Self::new(source, Role::Text)),
        }
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Field(field, _) => Some(field.as_str()),
            Part::Text(_) => None,
        })
    }

    /// Whether the template is a single placeholder, whose value is NULL.
    pub(super) fn is_null(&self, lookup: Lookup<'_>) -> bool {
        matches!(&self.0[..], [Part::Field(field, _)] if lookup(field) == Ok(Value::Null))
    }

    /// The text, or why the record is rejected.
    pub(super) fn render(&self, lookup: Lookup<'_>) -> Result<String, String> {
        let mut out = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => out += text,
                Part::Field(field, role) => {
                    let text = convert(field, &lookup(field)?, *role);
                    out += &text.map_err(|cause| format!("{field} {cause}"))?;
                }
            }
        }
        Ok(out)
    }
}

/// The field of the placeholder with which `text` starts.
fn leading_field(text: &str) -> Option<&str> {
    let (field, _) = text.strip_prefix('{')?.split_once('}')?;
    let has_syntax = field.contains(|it: char| matches!(it, '{' | '"' | ':') || it.is_control());
    (!field.is_empty() && !has_syntax && field.trim() == field).then_some(field)
}

/// An error is a predicate for the field.
fn convert(field: &str, value: &Value, role: Role) -> Result<String, String> {
    let Some(text) = value.text()? else {
        return match role {
            Role::JsonValue => Ok("null".to_owned()),
            Role::Time | Role::Identifier => Err("is NULL".to_owned()),
            _ => Err("is NULL: give it a value in the query, for example with COALESCE".to_owned()),
        };
    };
    let trimmed = text.trim();
    let reject = |cause: &str| Err(format!("is {}, {cause}", Excerpt(text.as_bytes())));
    if role != Role::Time && matches!(value, Value::Cell(_)) && is_rounded(trimmed) {
        return reject("which a spreadsheet has rounded: format the column as text");
    }
    match (role, value) {
        (Role::Text, _) => Ok(text.into_owned()),
        (Role::Time | Role::Identifier, _) if trimmed.is_empty() => Err("is empty".to_owned()),
        (Role::Identifier | Role::Key, _) if is_whole_with_point(value) => reject(
            "a whole number with a decimal point: write it without one, or if the application \
             uses this spelling, dump the whole name or key as one column",
        ),
        (Role::Key, _) if trimmed.contains(char::is_whitespace) => {
            reject("but white space would split the key")
        }
        (Role::Time | Role::Identifier | Role::Key, _) => Ok(trimmed.to_owned()),
        (Role::JsonString, _) => {
            let quoted = serde_json::Value::from(text).to_string();
            Ok(quoted[1..quoted.len() - 1].to_owned())
        }
        (Role::JsonValue, Value::Json(source)) => Ok(source.clone()),
        // That is how CSV has NULL.
        (Role::JsonValue, _) if trimmed.is_empty() => Ok("null".to_owned()),
        (Role::JsonValue, _) => match serde_json::from_str::<IgnoredAny>(trimmed) {
            Ok(_) => Ok(trimmed.to_owned()),
            Err(_) => reject(&format!("not a JSON number: write \"{{{field}}}\" in quotes")),
        },
    }
}

/// Spreadsheets write a number of 12 digits or more as `1.23457E+17`.
fn is_rounded(text: &str) -> bool {
    text.contains("E+") && text.parse::<f64>().is_ok_and(|number| number >= 1e11)
}

/// Some tools write the id 4711 as `4711.0`, which gives a name that the application never cancels.
/// A JSON string is no number.
fn is_whole_with_point(value: &Value) -> bool {
    let (Value::Cell(source) | Value::Json(source)) = value else { return false };
    source.contains('.') && source.trim().parse::<f64>().is_ok_and(|number| number.fract() == 0.0)
}
