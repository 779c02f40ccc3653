//! Maps a record to a row, with the templates of the flags.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

use super::due_time::{TimeError, Zone, parse_due};
use super::flags::RowArgs;
use super::template::{Lookup, Role, Template};
use crate::intercept::delay::Excerpt;
use crate::remoting::properties::name::{KEYS, SCHEDULE_NAME, TAGS};
use crate::timers::export_format::Row;

pub(super) enum MappingError {
    /// Only this record is at fault.
    Rejected(String),
    /// The flags are at fault, so nothing must be imported.
    Fatal(String),
}

impl From<String> for MappingError {
    fn from(cause: String) -> Self {
        Self::Rejected(cause)
    }
}

pub(super) struct Mapping {
    topic: Template,
    due: Template,
    body: Template,
    properties: BTreeMap<String, Template>,
    zone: Option<Zone>,
}

impl Mapping {
    pub(super) fn new(args: &RowArgs, zone: Option<Zone>) -> anyhow::Result<Self> {
        let (Some(topic), Some(due), Some(body)) = (&args.topic, &args.due, &args.body) else {
            bail!("templates need --topic, --due and --body");
        };
        let mut properties = BTreeMap::new();
        for (property, source) in &args.property {
            let earlier = properties.insert(property.clone(), Template::new(source, Role::Text));
            ensure!(earlier.is_none(), "--property {property} is given twice");
        }
        for (property, flag, source, role) in [
            (SCHEDULE_NAME, "--name", &args.name, Role::Identifier),
            (TAGS, "--tag", &args.tag, Role::Text),
            (KEYS, "--keys", &args.keys, Role::Key),
        ] {
            ensure!(!properties.contains_key(property), "--property {property}: use {flag}");
            if let Some(source) = source {
                properties.insert(property.to_owned(), Template::new(source, role));
            }
        }
        ensure!(
            properties.get(SCHEDULE_NAME).is_none_or(|name| name.fields().next().is_some()),
            "--name has no placeholder, so each row would replace the one before: add the row's \
             id, as in 'payment-timeout:{{order_id}}'"
        );
        Ok(Self {
            topic: Template::new(topic, Role::Identifier),
            due: Template::new(due, Role::Time),
            body: Template::for_body(body).context("--body")?,
            properties,
            zone,
        })
    }

    /// The fields of all templates.
    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        let templates = [&self.due, &self.topic, &self.body].into_iter();
        templates.chain(self.properties.values()).flat_map(Template::fields)
    }

    pub(super) fn due_field(&self) -> Option<&str> {
        self.due.fields().next()
    }

    /// The row, without the time of the dump.
    pub(super) fn to_row(&self, lookup: Lookup<'_>) -> Result<Row, MappingError> {
        let due = self.due.render(lookup)?;
        let due_ms = parse_due(&due, self.zone.as_ref()).map_err(|err| {
            let subject = format!("the due time {}", Excerpt(due.as_bytes()));
            match err {
                TimeError::Invalid(cause) => MappingError::Rejected(format!("{subject} {cause}")),
                TimeError::NoZone => MappingError::Fatal(format!(
                    "{subject} has no time zone: add that of the old store, as in --zone \
                     Asia/Shanghai"
                )),
            }
        })?;
        let mut properties = BTreeMap::new();
        for (property, template) in &self.properties {
            if property != SCHEDULE_NAME && template.is_null(lookup) {
                continue;
            }
            let value = template.render(lookup)?;
            if !value.is_empty() {
                properties.insert(property.clone(), value);
            }
        }
        let (topic, body) = (self.topic.render(lookup)?, self.body.render(lookup)?);
        Ok(Row { topic, due_ms, body, properties, ..Row::default() })
    }
}
