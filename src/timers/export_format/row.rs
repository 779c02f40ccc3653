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
use super::record::{ExportRecord, check_due, check_property, check_topic, shorten};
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

    /// Without one, its send gets a key that is derived from the row.
    pub(crate) fn given_unique_key(&self) -> Option<&str> {
        self.property(name::UNIQ_KEY)
    }

    /// As on a broker, a property without a value is absent.
    fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Fails for a row that cannot become a send. `now_ms` only limits the due time.
    pub(crate) fn check(&self, now_ms: EpochMs) -> anyhow::Result<()> {
        check_topic(&self.topic).map_err(shorten)?;
        check_due(self.due_ms, now_ms)?;
        ensure!(!self.body.is_empty(), "the body is empty, which stock consumers cannot read");
        let mut delays = Kind::ALL.into_iter().map(Kind::property);
        if let Some(delay) = delays.find(|it| self.properties.contains_key(*it)) {
            bail!("properties: remove {delay}; a row has its due time in `dueMs` or --due");
        }
        let mut properties = self.properties.iter();
        properties
            .try_for_each(|(name, value)| check_property(name.as_bytes(), value.as_bytes()))
            .map_err(shorten)
    }

    /// The send that this row stands for. It is the same at the command, which signs it, and at
    /// every proxy.
    pub(crate) fn to_send(&self, now_ms: EpochMs) -> anyhow::Result<Command> {
        self.check(now_ms)?;
        let due_ms = self.due_ms.to_string();
        let unique_key = message_id::unique_key(u128::from_be_bytes(self.digest()));
        let unique_key = self.given_unique_key().unwrap_or(&unique_key);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intercept::validate;
    use crate::remoting::send::Send;

    const NOW_MS: EpochMs = 1_799_999_000_000;
    const LINE: &str = r#"{"topic":"Orders","dueMs":1800000000000,"body":"a","properties":{"SCHEDULE_NAME":"order:7"},"acceptedMs":1799999000000}"#;

    fn row() -> Row {
        Row::parse(LINE.as_bytes()).unwrap()
    }

    fn unique_key(row: &Row) -> Vec<u8> {
        row.to_send(NOW_MS).unwrap().header.properties().get(name::UNIQ_KEY).unwrap().to_vec()
    }

    #[test]
    fn a_line_round_trips_and_errors_name_the_field() {
        assert_eq!(serde_json::to_string(&row()).unwrap(), LINE);
        for (from, to, expected) in [
            (r#","acceptedMs":1799999000000"#, "", "missing field `acceptedMs`"),
            ("dueMs", "due", "unknown field `due`"),
            (r#""a""#, "{}", "body: invalid type"),
        ] {
            let error = Row::parse(LINE.replace(from, to).as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_send_is_valid_and_does_not_depend_on_the_clock() {
        let send = row().to_send(NOW_MS).unwrap();
        validate::check(&send, "").unwrap();
        let view = Send::of(&send.header).unwrap();
        assert_eq!((view.topic(), view.queue_id()), (&b"Orders"[..], -1));
        assert_eq!(
            view.properties().find([name::SCHEDULE_NAME, name::START_DELIVER_TIME]),
            [Some(&b"order:7"[..]), Some(b"1800000000000")]
        );
        assert_eq!(row().to_send(NOW_MS + 1).unwrap().header, send.header);
    }

    #[test]
    fn every_field_but_the_credentials_identifies_a_row() {
        assert_eq!(u128::from_be_bytes(row().digest()), 0xdd71_1ba9_c726_f006_e364_eab8_7e2a_cfbd);
        let others = [
            Row { topic: "Order".into(), body: "sa".into(), ..row() },
            Row { due_ms: row().due_ms + 1, ..row() },
            Row { accepted_ms: NOW_MS + 1, ..row() },
            Row { properties: BTreeMap::new(), ..row() },
        ];
        for other in others {
            assert_ne!(unique_key(&other), unique_key(&row()), "{other:?}");
        }
        let signed = Row { access_key: Some("a".into()), signature: Some("b".into()), ..row() };
        assert_eq!(signed.digest(), row().digest());

        let properties = BTreeMap::from([(name::UNIQ_KEY.to_owned(), "given".to_owned())]);
        assert_eq!(unique_key(&Row { properties, ..row() }), b"given");
    }

    #[test]
    fn the_signature_covers_the_send_that_the_proxy_builds() {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "12345678").unwrap();
        let account = ProxyAccount::read("shop-orders", secret.path()).unwrap();
        let mut signed = row();
        signed.sign(&account, NOW_MS).unwrap();

        let received = Row::parse(&serde_json::to_vec(&signed).unwrap()).unwrap();
        let send = received.to_send(NOW_MS + 1).unwrap();
        let mut expected = row().to_send(NOW_MS).unwrap();
        account.sign(&mut expected, Grant::for_operator());
        assert_eq!(send.header, expected.header);
    }
}
