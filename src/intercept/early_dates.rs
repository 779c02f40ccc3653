//! Remembers sends whose absolute due time was probably meant as a duration. They arrive at once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::delay::Kind;
use super::java_number;
use crate::clock::since_boot;
use crate::remoting::batch::Entries;
use crate::remoting::command::Command;
use crate::remoting::send::Send;
use crate::sync::Mutex;

/// Before 2001. Zero is a common way to ask for no delay.
pub(crate) const EARLY_MS: Range<i64> = 1..1_000_000_000_000;
const REPORT_PERIOD: Duration = Duration::from_secs(900);
const MAX_TOPICS: usize = 50;

/// For each topic, the time since boot of the latest such send, and a description of it.
#[derive(Default)]
pub(crate) struct EarlyDates(Mutex<BTreeMap<Bytes, (Duration, String)>>);

impl EarlyDates {
    /// Call it for a send that is already due.
    pub(crate) fn check(&self, request: &Command, topic: &[u8], client: &str) {
        let Some(send) = Send::of(&request.header) else { return };
        let entries = Entries::new(if send.is_batch() { &request.body } else { &[] });
        let all = entries.flatten().map(|it| it.properties).chain([send.properties()]);
        let names = [Kind::StartDeliverTime, Kind::DeliverMs].map(Kind::property);
        let values = all.flat_map(|properties| names.map(|name| (name, properties.get(name))));
        let mut times = values.filter_map(|(name, it)| Some((name, java_number::valid_long(it?)?)));
        let Some((name, ms)) = times.find(|(_, ms)| EARLY_MS.contains(ms)) else { return };
        let mut latest = self.0.lock();
        if latest.len() < MAX_TOPICS || latest.contains_key(topic) {
            let description = format!("client {client} sent {name}={ms}");
            latest.insert(Bytes::copy_from_slice(topic), (since_boot(), description));
        }
    }

    /// Each topic with its description.
    pub(crate) fn recent(&self) -> Vec<(String, String)> {
        let mut latest = self.0.lock();
        latest.retain(|_, (at, _)| since_boot() < *at + REPORT_PERIOD);
        latest
            .iter()
            .map(|(topic, (_, it))| (topic.escape_ascii().to_string(), it.clone()))
            .collect()
    }
}
