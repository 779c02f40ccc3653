//! Derives the conditions of topics and brokers from the due messages.

use std::collections::{HashMap, HashSet};

use super::diagnosis::LATE_AFTER_MS;
use crate::api::status::{Cause, CauseKind, Condition, ConditionCode, ConditionParams, Severity};
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::dispatch::admin_handle::Overview;
use crate::timers::text;

/// The lateness at which to page. Smaller values are normal during a burst.
const PAGE_AFTER_MS: i64 = 60_000;

pub(super) fn conditions(overview: &Overview, causes: &[Cause], now_ms: EpochMs) -> Vec<Condition> {
    let mut all = Vec::new();
    let mut paused = HashSet::new();
    let mut rejections = HashMap::new();
    for cause in causes {
        let Cause { topic, broker, .. } = cause.clone();
        let code = match cause.kind {
            CauseKind::BrokerFailing => ConditionCode::BrokerFailing,
            CauseKind::NotWritable => ConditionCode::TopicNotWritable,
            CauseKind::RateLimited => ConditionCode::RateLimited,
            CauseKind::InDoubt => ConditionCode::HandoffInDoubt,
            CauseKind::Paused => {
                paused.insert(topic.clone());
                ConditionCode::TopicPaused
            }
            CauseKind::Rejected => {
                rejections.insert((topic, broker), cause.why.as_str());
                continue;
            }
            // The journal reports why it grants no lease.
            CauseKind::NoLease | CauseKind::Other => continue,
        };
        let params = ConditionParams { broker, topic, ..ConditionParams::default() };
        all.push(code.about(params).with_detail(&cause.why).with_count(cause.messages));
    }
    for ((topic, broker), backlog) in &overview.backlogs {
        let params =
            ConditionParams { topic: Some(text(topic)), ..ConditionParams::of_broker(broker) };
        let condition = |code: ConditionCode, count| code.about(params.clone()).with_count(count);
        let rejection = rejections.get(&(params.topic.clone(), params.broker.clone()));
        if backlog.parked > 0 {
            let parked = condition(ConditionCode::MessagesParked, backlog.parked);
            all.push(parked.with_detail(rejection.unwrap_or(&"")));
        }
        if paused.contains(&params.topic) {
            continue;
        }
        let retried = backlog.refused.saturating_sub(backlog.parked);
        if let Some(why) = rejection.filter(|_| retried > 0) {
            all.push(condition(ConditionCode::MessagesRejected, retried).with_detail(why));
        }
        let Some(oldest_ms) = backlog.oldest_ms else { continue };
        let severity = match now_ms.saturating_sub(oldest_ms) {
            ..LATE_AFTER_MS => continue,
            LATE_AFTER_MS..PAGE_AFTER_MS => Severity::Info,
            PAGE_AFTER_MS.. => Severity::Page,
        };
        let mut detail = format!("the oldest was due at {}", stamp(oldest_ms));
        if let Some(cause) = overview.without_lease.get(broker) {
            detail = format!("{detail}; {cause}");
        }
        // An outage is reported for the redirect's target, but a rejection for the original broker.
        let is_failing = |name: &&String| overview.brokers.get(*name).is_some_and(Option::is_some);
        let awaited = backlog.failover_to.as_ref().filter(is_failing).unwrap_or(broker);
        let params = ConditionParams { broker: Some(awaited.clone()), ..params.clone() };
        let late = ConditionCode::MessagesLate.about(params);
        let late = late.with_count(backlog.overdue).with_detail(detail);
        all.push(Condition { severity, ..late });
    }
    all
}
