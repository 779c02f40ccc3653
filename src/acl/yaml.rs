//! YAML parser for ACL files. Scalars stay as text; the caller interprets them per field.

use std::collections::HashMap;

use saphyr_parser::{Event, Parser, ScalarStyle};

use crate::util::text_file;

/// Nesting limit for lists and mappings. ACL files need four levels.
const MAX_DEPTH: usize = 16;
/// Limits the memory that anchors and aliases expand to.
const MAX_COPIED_BYTES: usize = 64 << 20;

/// A value and its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Text {
        text: String,
        is_quoted: bool,
    },
    List(Vec<Node>),
    /// Entries in file order. For duplicate keys, brokers use the last one.
    Mapping(Vec<(String, Node)>),
}

impl Node {
    /// Looks up a key in a mapping.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        let Value::Mapping(members) = &self.value else { return None };
        members.iter().rev().find(|(key, _)| key == name).map(|(_, node)| node)
    }

    /// Whether the value is empty or `null`.
    pub(super) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Text { text, is_quoted: false }
            if ["", "~", "null", "Null", "NULL"].contains(&text.as_str()))
    }

    pub(super) fn list(&self) -> Result<&[Self], String> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ if self.text() == Ok("") => Ok(&[]),
            _ => Err(format!("line {}: expected a list, with a - before each entry", self.line)),
        }
    }

    pub(super) fn text(&self) -> Result<&str, String> {
        match &self.value {
            _ if self.is_null() => Ok(""),
            Value::Text { text, .. } => Ok(text),
            _ => Err(format!("line {}: expected a single value", self.line)),
        }
    }

    /// Whether brokers (YAML 1.1) may read a number or date that prints differently: `0123` is 83.
    pub(super) fn is_converted(&self) -> bool {
        let Value::Text { text, is_quoted: false } = &self.value else { return false };
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let is_canonical =
            unsigned.bytes().all(|byte| byte.is_ascii_digit()) && !unsigned.starts_with('0');
        !is_canonical && (is_number(text) || is_date(text))
    }

    /// Approximate bytes in memory; `None` if it is nested deeper than `depth`.
    fn size(&self, depth: usize) -> Option<usize> {
        let child_size = |child: &Self| child.size(depth.checked_sub(1)?);
        let contents = match &self.value {
            Value::Text { text, .. } => Some(text.len()),
            Value::List(items) => items.iter().map(child_size).sum(),
            Value::Mapping(members) => {
                members.iter().map(|(name, it)| Some(name.len() + child_size(it)?)).sum()
            }
        };
        Some(size_of::<Self>() + contents?)
    }
}

fn is_number(text: &str) -> bool {
    let text = text.strip_prefix(['-', '+']).unwrap_or(text);
    let digits = text.replace('_', "");
    let has_radix = |prefix, radix| {
        digits.strip_prefix(prefix).is_some_and(|rest| rest.chars().all(|c| c.is_digit(radix)))
    };
    // Colons separate base-60 digits.
    let mut parts = digits.split(':').map(str::parse::<f64>);
    let is_decimal = parts.next().is_some_and(|first| first.is_ok())
        && parts.all(|part| part.is_ok_and(|part| part < 60.0));
    let is_base_60 = !text.starts_with('0')
        && !text.contains(['e', 'E'])
        && text.split(':').skip(1).all(|part| part.find('.').unwrap_or(part.len()) <= 2);
    text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && (has_radix("0x", 16)
            || has_radix("0b", 2)
            || (is_decimal && (is_base_60 || !text.contains(':'))))
}

fn is_date(text: &str) -> bool {
    let shape = text.replace(|c: char| c.is_ascii_digit(), "0");
    let has_time = shape.contains("0:00:00") && shape.chars().all(|c| "0-+:.TtZ \t".contains(c));
    shape == "0000-00-00" || (shape.starts_with("0000-0") && has_time)
}

/// Decodes a file as brokers do: UTF-16 if it has that byte order mark, otherwise UTF-8. They too
/// reject undecodable bytes in a comment.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    text_file::decode(bytes).map(String::from).map_err(|err| err.to_string())
}

/// The number of the first line that is indented with a tab.
fn first_tab_line(text: &str) -> Option<usize> {
    let has_tab_indent =
        |line: &str| line.trim_start_matches(' ').starts_with('\t') && !line.trim().is_empty();
    text.lines().position(has_tab_indent).map(|at| at + 1)
}

/// Names the first line with a space or colon from a web page or a Chinese keyboard.
fn lookalike_hint(text: &str) -> String {
    let mut code = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    match code.position(|line| line.contains(['\u{a0}', '\u{3000}', '：'])) {
        Some(at) => format!("; line {} has a non-ASCII space or colon, so type it again", at + 1),
        None => String::new(),
    }
}

/// A list or mapping whose end has not been read yet.
struct OpenCollection {
    node: Node,
    anchor: usize,
    /// The key whose value comes next.
    key: Option<Node>,
    /// The entries of each mapping named by a merge key (`<<`).
    merged: Vec<Vec<(String, Node)>>,
}

impl OpenCollection {
    fn add(&mut self, child: Node) -> Result<(), &'static str> {
        match (&mut self.node.value, self.key.take().map(|key| key.value)) {
            (Value::List(items), _) => items.push(child),
            (_, None) => self.key = Some(child),
            (_, Some(Value::Text { text, is_quoted: false })) if text == "<<" => {
                let tables = if let Value::List(items) = child.value { items } else { vec![child] };
                for table in tables {
                    let Value::Mapping(members) = table.value else {
                        return Err("<< needs a mapping or a list of mappings");
                    };
                    self.merged.push(members);
                }
            }
            (Value::Mapping(members), Some(Value::Text { text, .. })) => {
                members.push((text, child))
            }
            _ => return Err("expected a field name"),
        }
        Ok(())
    }

    fn close(mut self) -> (Node, usize) {
        // The last duplicate wins, so explicit entries override merged ones, and earlier merges
        // override later ones.
        if let Value::Mapping(members) = &mut self.node.value {
            members.splice(..0, self.merged.into_iter().rev().flatten());
        }
        (self.node, self.anchor)
    }
}

/// The document of a file, with aliases and merge keys resolved; `None` if the file is empty.
/// An error names the line.
pub(super) fn parse(text: &str) -> Result<Option<Node>, String> {
    // YAML 1.1 has more line breaks than 1.2, and they end a comment.
    let text =
        text.trim_start_matches('\u{feff}').replace(['\u{85}', '\u{2028}', '\u{2029}'], "\n");
    // The parser would take a NUL for the end of the file, and drop any restriction after it.
    if let Some(at) = text.lines().position(|line| line.contains('\0')) {
        return Err(format!("line {}: unexpected NUL byte; save the file as UTF-8", at + 1));
    }
    let (mut open, mut document) = (Vec::<OpenCollection>::new(), None);
    let (mut anchors, mut budget) = (HashMap::new(), MAX_COPIED_BYTES);
    for event in Parser::new_from_str(&text) {
        let (event, span) = event.map_err(|err| match first_tab_line(&text) {
            Some(line) => {
                format!("line {line}: YAML does not allow tabs for indentation; use spaces")
            }
            None => {
                format!("line {}: {}{}", err.marker().line(), err.info(), lookalike_hint(&text))
            }
        })?;
        let line = span.start.line();
        let at = |why: &str| format!("line {line}: {why}");
        let mut copy = |node: &Node| {
            let remaining = node.size(MAX_DEPTH).and_then(|size| budget.checked_sub(size));
            budget =
                remaining.ok_or_else(|| at("aliases (*name) expand too far; write them out"))?;
            Ok::<_, String>(node.clone())
        };
        let (done, anchor) = match event {
            Event::DocumentStart(_) if document.is_some() => {
                return Err(at("brokers reject a second YAML document; remove the ---"));
            }
            Event::Scalar(text, style, anchor, tag) => {
                let is_quoted = tag.map_or(style != ScalarStyle::Plain, |tag| tag.suffix == "str");
                (Node { line, value: Value::Text { text: text.into_owned(), is_quoted } }, anchor)
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() == MAX_DEPTH => {
                return Err(at("lists or mappings are nested too deeply"));
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                let is_list = matches!(event, Event::SequenceStart(..));
                let value =
                    if is_list { Value::List(Vec::new()) } else { Value::Mapping(Vec::new()) };
                open.push(OpenCollection {
                    node: Node { line, value },
                    anchor,
                    key: None,
                    merged: Vec::new(),
                });
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                open.pop().ok_or_else(|| at("unexpected end of a list or mapping"))?.close()
            }
            Event::Alias(anchor) => {
                (copy(anchors.get(&anchor).ok_or_else(|| at("an alias refers to itself"))?)?, 0)
            }
            _ => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, copy(&done)?);
        }
        match open.last_mut() {
            Some(parent) => parent.add(done).map_err(at)?,
            None => document = Some(done),
        }
    }
    Ok(document)
}
