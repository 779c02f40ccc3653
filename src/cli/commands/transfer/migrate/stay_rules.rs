//! What the proxy does for a message, and a stock broker would not.

use std::collections::HashSet;

use anyhow::anyhow;

use crate::api::client::Request;
use crate::api::path;
use crate::api::status::{Config, Topics};
use crate::cli::commands::admin::AdminOptions;
use crate::clock::EpochMs;
use crate::config::failover::TopicDurations;
use crate::remoting::properties::name;
use crate::remoting::send::is_retry_topic;
use crate::timers::export_format::ExportRecord;

/// A message that is due sooner could be late because of the move.
const MIN_DELAY_MS: i64 = 60_000;

pub(super) struct StayRules {
    /// The topics that are paused or rate limited.
    restricted: HashSet<String>,
    /// The proxy's `--expire-after`.
    expire_after: TopicDurations,
    as_plain: bool,
}

impl StayRules {
    pub(super) async fn fetch(proxy: &AdminOptions, as_plain: bool) -> anyhow::Result<Self> {
        let Topics { mut topics } = proxy.send(Request::get(path::TOPICS)).await?.json()?;
        topics.retain(|it| it.paused.is_some() || it.limit.is_some());
        let restricted = topics.into_iter().map(|it| it.topic).collect();
        let Config { config, .. } = proxy.send(Request::get(path::CONFIG)).await?.json()?;
        let expire_after = match config.get("expire-after") {
            Some(rules) => rules
                .parse::<TopicDurations>()
                .map_err(|err| anyhow!("the proxy's --expire-after: {err}"))?,
            None => TopicDurations::off(),
        };
        Ok(Self { restricted, expire_after, as_plain })
    }

    pub(super) fn reason_to_stay(
        &self,
        record: &ExportRecord,
        topic: &str,
        now_ms: EpochMs,
    ) -> Option<&'static str> {
        let has = |name| record.properties().get(name).is_some();
        if has(name::SCHEDULE_REPEAT) {
            Some("5.x has no series")
        } else if is_retry_topic(topic.as_bytes()) {
            Some("it is a consumer's retry")
        } else if record.due_ms < Some(now_ms + MIN_DELAY_MS) {
            Some("it is due within a minute")
        } else if self.restricted.contains(topic) {
            Some("its topic is paused or rate limited")
        } else if self.as_plain {
            None
        } else if record.is_ordered() || name::SCHEDULE.into_iter().any(has) {
            Some("it has a name, an expiry or an order; see --as-plain")
        } else if self.expire_after.of(topic.as_bytes()).is_some() {
            Some("its topic has an expiry from --expire-after; see --as-plain")
        } else {
            None
        }
    }
}
