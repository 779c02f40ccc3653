//! Recognizes the format of a dump, and finds the fields of the templates in its records.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use serde::de::IgnoredAny;

use super::flags::{Format, RowArgs};
use super::json::{self, numbered_lines};
use super::mapping::Mapping;
use super::record::{Node, Record, Records, Value};
use super::redis;
use super::table::{Place, Table, find_column};
use crate::timers::export_format::parse_object;

/// A title or a `sep=` line may precede a header.
const MAX_HEADER_LINE: usize = 5;

enum Syntax {
    /// A record has one value, the object.
    Jsonl,
    Redis,
    Table(Table),
}

pub(super) struct Layout {
    syntax: Syntax,
    /// By field.
    places: BTreeMap<String, Place>,
}

impl Layout {
    pub(super) fn new(text: &str, args: &RowArgs, mapping: &Mapping) -> anyhow::Result<Self> {
        let syntax = match args.format.or_else(|| detect(text, args, mapping)) {
            Some(Format::Jsonl | Format::Redis) if !args.columns.is_empty() => {
                bail!("--columns applies only to the formats csv and mysql")
            }
            Some(Format::Jsonl) => Syntax::Jsonl,
            Some(Format::Redis) => {
                redis::check_pairs(text, args.format.is_some())?;
                Syntax::Redis
            }
            Some(Format::Csv | Format::Mysql) | None => {
                Syntax::Table(Table::new(text, args, mapping)?)
            }
        };
        let mut places = BTreeMap::new();
        for field in mapping.fields() {
            let place = match &syntax {
                Syntax::Jsonl => Place { column: 0, path: Some(field.to_owned()) },
                Syntax::Redis => match find_column(&redis::columns(), field)? {
                    Some(place) => place,
                    None => bail!("{{{field}}}: a Redis dump has the fields member and score"),
                },
                Syntax::Table(table) => table.find(field)?,
            };
            places.insert(field.to_owned(), place);
        }
        let layout = Self { syntax, places };
        layout.check_paths(text)?;
        Ok(layout)
    }

    /// A key that no record has is a mistake in its template.
    fn check_paths(&self, text: &str) -> anyhow::Result<()> {
        for (field, _) in self.places.iter().filter(|(_, place)| place.path.is_some()) {
            let records = self.records(text).map_while(Result::ok);
            let mut results =
                records.filter_map(|it| Some((it.line, self.get(&it.values.ok()?, field))));
            if let Some((line, Err(cause))) = results.next() {
                ensure!(
                    results.any(|(_, result)| result.is_ok()),
                    "no row has {{{field}}}; line {line}: {cause}"
                );
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        match &self.syntax {
            Syntax::Jsonl => "jsonl".to_owned(),
            Syntax::Redis => "redis".to_owned(),
            Syntax::Table(table) => table.describe(),
        }
    }

    pub(super) fn records<'a>(&'a self, text: &'a str) -> Records<'a> {
        match &self.syntax {
            Syntax::Jsonl => Box::new(json::objects(text).map(|object| {
                let (line, text) = object?;
                let object = parse_object::<IgnoredAny>(text.as_bytes());
                let values = object.map(|_| vec![Node::new(Value::Json(text.to_owned()))]);
                Ok(Record { line, values: values.map_err(|err| err.to_string()) })
            })),
            Syntax::Redis => redis::records(text),
            Syntax::Table(table) => table.records(text),
        }
    }

    /// The value of one of the templates' fields, among the values of a record.
    pub(super) fn get(&self, values: &[Node], field: &str) -> Result<Value, String> {
        let Place { column, path } = &self.places[field];
        match path {
            Some(path) => values[*column].at(path).map_err(|cause| format!("{field} {cause}")),
            None => Ok(values[*column].value.clone()),
        }
    }
}

/// `None` for a table.
fn detect(text: &str, args: &RowArgs, mapping: &Mapping) -> Option<Format> {
    if !args.columns.is_empty() {
        return None;
    }
    let (_, first) = numbered_lines(text).next()?;
    let roots = mapping.fields().filter_map(|field| field.split('.').next());
    let mut redis_fields = roots.filter(|root| redis::COLUMNS.contains(root));
    // A table or a JSON line that has such a field names it near the top.
    let is_named = |field| {
        numbered_lines(text).take(MAX_HEADER_LINE).any(|(_, it)| it.to_lowercase().contains(field))
    };
    let is_document = json::is_document(text);
    let is_redis = redis_fields
        .next()
        .is_some_and(|field| redis::starts_with_pair(text) || !(is_document || is_named(field)));
    if is_redis {
        return Some(Format::Redis);
    }
    (is_document || first.starts_with('{')).then_some(Format::Jsonl)
}
