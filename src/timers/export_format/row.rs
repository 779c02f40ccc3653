//! A row: a timer of another system, as a line that the proxy imports like a send.
//!
//! ```text
//! {"topic": "Orders", "dueMs": 1800000000000, "body": "…",
//!  "properties": {"SCHEDULE_NAME": "payment-timeout:4711"}, "acceptedMs": 1799999000000}
//! ```

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::json::parse_object;
use super::record::{ExportRecord, check_due, check_topic, shorten};
use crate::acl::signature::ACCESS_KEY;
use crate::acl::{Grant, ProxyAccount};
use crate::clock::EpochMs;
use crate::intercept::delay::Kind;
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::name;
use crate::remoting::send::{SIGNATURE, SendField};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Row {
    pub(crate) topic: String,
    pub(crate) due_ms: EpochMs,
    pub(crate) body: String,
    /// They include its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) properties: BTreeMap<String, String>,
    /// The time of the dump.
    #[serde(default)]
    pub(crate) accepted_ms: EpochMs,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) access_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) signature: Option<String>,
}

impl Row {
    /// Errors name the field; the caller adds the line number.
    pub(crate) fn parse(line: &[u8]) -> anyhow::Result<Self> {
        let row = Self::parse_undated(line)?;
        ensure!(row.accepted_ms != 0, "missing field `acceptedMs`");
        Ok(row)
    }

    /// Like [`Self::parse`], but a missing `acceptedMs` is 0.
    pub(crate) fn parse_undated(line: &[u8]) -> anyhow::Result<Self> {
        parse_object(line).map_err(shorten)
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.property(name::SCHEDULE_NAME)
    }

    /// As on a broker, a property without a value is absent.
    fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The send that this row stands for. It is the same at the command, which signs it, and at
    /// every proxy: `now_ms` only limits the due time.
    pub(crate) fn to_send(&self, now_ms: EpochMs) -> anyhow::Result<Command> {
        check_topic(&self.topic).map_err(shorten)?;
        let due_ms = check_due(self.due_ms, now_ms)?.to_string();
        ensure!(!self.body.is_empty(), "the body is empty, which stock consumers cannot read");
        let mut delays = Kind::ALL.into_iter().map(Kind::property);
        if let Some(delay) = delays.find(|it| self.properties.contains_key(*it)) {
            bail!("properties: remove {delay}; a row has its due time in `dueMs` or --due");
        }

        let unique_key = message_id::unique_key(u128::from_be_bytes(self.digest()));
        let unique_key = self.property(name::UNIQ_KEY).unwrap_or(&unique_key);
        let given = self.properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let given = given.filter(|(given, _)| *given != name::UNIQ_KEY);
        let added = [(name::UNIQ_KEY, unique_key), (name::START_DELIVER_TIME, due_ms.as_str())];
        let mut record = ExportRecord::new(&self.topic, self.body.clone().into(), self.accepted_ms);
        record.set(SendField::QueueId, "-1");
        record.set_properties(given.chain(added)).map_err(shorten)?;

        for (field, value) in [(ACCESS_KEY, &self.access_key), (SIGNATURE, &self.signature)] {
            if let Some(value) = value {
                record.send.header.ext.set(field.into(), value.clone().into());
            }
        }
        Ok(record.send)
    }

    /// Identifies the row in a repeated import, so it must not change between releases. It does not
    /// cover the credentials.
    pub(crate) fn digest(&self) -> [u8; 16] {
        let mut hasher = Xxh3Default::new();
        hasher.update(&self.due_ms.to_be_bytes());
        hasher.update(&self.accepted_ms.to_be_bytes());
        let properties = self.properties.iter().flat_map(|(name, value)| [name, value]);
        for text in [&self.topic, &self.body].into_iter().chain(properties) {
            hasher.update(&(text.len() as u64).to_be_bytes());
            hasher.update(text.as_bytes());
        }
        hasher.digest128().to_be_bytes()
    }

    /// Replaces the credentials with those of `account`.
    pub(crate) fn sign(&mut self, account: &ProxyAccount, now_ms: EpochMs) -> anyhow::Result<()> {
        let mut send = self.to_send(now_ms)?;
        account.sign(&mut send, Grant::for_operator());
        let field = |name: &str| {
            let value = send.header.ext.get(name).context("the send is not signed")?;
            anyhow::Ok(String::from_utf8(value.to_vec())?)
        };
        self.access_key = Some(field(ACCESS_KEY)?);
        self.signature = Some(field(SIGNATURE)?);
        Ok(())
    }
}
