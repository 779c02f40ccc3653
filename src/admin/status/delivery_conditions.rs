//! Derives the conditions of topics and brokers from the due messages.

use std::collections::{HashMap, HashSet};

use super::diagnosis::LATE_AFTER_MS;
use crate::api::status::{
    Cause, CauseKind, Condition, ConditionCode, ConditionParams, Severity, Topic,
};
use crate::clock::EpochMs;
use crate::config::times::{rfc3339, stamp};
use crate::dispatch::admin_handle::{Backlog, Overview};
use crate::timers::text;

/// The lateness at which to alert. Smaller values are normal during a burst.
const ALERT_AFTER_MS: i64 = 60_000;

pub(super) fn conditions(
    overview: &Overview,
    causes: &[Cause],
    topics: &[Topic],
    now_ms: EpochMs,
) -> Vec<Condition> {
    let topics: HashMap<_, _> = topics.iter().map(|it| (it.topic.as_str(), it)).collect();
    let mut all = Vec::new();
    let mut paused = HashSet::new();
    let mut limited = HashMap::new();
    let mut rejections = HashMap::new();
    for cause in causes {
        let Cause { topic, broker, .. } = cause.clone();
        let state = topic.as_deref().and_then(|it| topics.get(it).copied());
        let mut ends_ms = None;
        let code = match cause.kind {
            CauseKind::BrokerFailing => ConditionCode::BrokerFailing,
            CauseKind::NotWritable => ConditionCode::TopicNotWritable,
            CauseKind::RateLimited => {
                limited.insert(topic, state);
                continue;
            }
            CauseKind::InDoubt => ConditionCode::HandoffInDoubt,
            CauseKind::Paused => {
                paused.insert(topic.clone());
                ends_ms = state.and_then(|it| rfc3339(&it.paused.as_ref()?.until));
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
        let condition = code.about(params).with_detail(&cause.why).with_count(cause.messages);
        all.push(Condition { ends_ms, ..condition });
    }
    let mut throttled = HashMap::new();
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
        if let Some(Some(state)) = limited.get(&params.topic)
            && backlog.is_throttled
            && !has_fault(overview, broker, backlog)
        {
            throttled.insert(state.topic.as_str(), *state);
        } else {
            all.extend(late_condition(overview, topic, broker, backlog, now_ms));
        }
    }
    all.extend(throttled.into_values().filter_map(|it| limit_condition(it, now_ms)));
    all
}

/// `None` if the message is not late.
fn severity_of(code: ConditionCode, oldest_ms: EpochMs, now_ms: EpochMs) -> Option<Severity> {
    match now_ms.saturating_sub(oldest_ms) {
        ..LATE_AFTER_MS => None,
        LATE_AFTER_MS..ALERT_AFTER_MS => Some(Severity::Info),
        ALERT_AFTER_MS.. => Some(code.definition().severity),
    }
}

fn is_failing(overview: &Overview, broker: &str) -> bool {
    overview.brokers.get(broker).is_some_and(Option::is_some)
}

/// Whether the backlog would also wait without its rate limit.
fn has_fault(overview: &Overview, broker: &str, backlog: &Backlog) -> bool {
    backlog.unwritable
        || backlog.refused > backlog.parked
        || overview.without_lease.contains_key(broker)
        || is_failing(overview, backlog.failover_to.as_deref().unwrap_or(broker))
}

fn late_condition(
    overview: &Overview,
    topic: &[u8],
    broker: &str,
    backlog: &Backlog,
    now_ms: EpochMs,
) -> Option<Condition> {
    let oldest_ms = backlog.oldest_ms?;
    let mut severity = severity_of(ConditionCode::MessagesLate, oldest_ms, now_ms)?;
    let mut detail = format!("the oldest was due at {}", stamp(oldest_ms));
    if let Some(paused_ms) = backlog.last_paused_ms.filter(|it| *it >= oldest_ms) {
        let at = stamp(paused_ms);
        detail = format!("{detail}; the topic was paused until {at}");
        // An operator has chosen the wait until then.
        if !has_fault(overview, broker, backlog) {
            let since_pause = severity_of(ConditionCode::MessagesLate, paused_ms, now_ms);
            severity = since_pause.unwrap_or(Severity::Info);
        }
    }
    if let Some(cause) = overview.without_lease.get(broker) {
        detail = format!("{detail}; {cause}");
    }
    // An outage is reported for the redirect's target, but a rejection for the original broker.
    let target = backlog.failover_to.as_deref().filter(|it| is_failing(overview, it));
    let params = ConditionParams {
        topic: Some(text(topic)),
        ..ConditionParams::of_broker(target.unwrap_or(broker))
    };
    let late = ConditionCode::MessagesLate.about(params);
    Some(Condition { severity, ..late.with_count(backlog.overdue).with_detail(detail) })
}

/// Takes the place of `messages-late`, because an operator has chosen this pace.
fn limit_condition(state: &Topic, now_ms: EpochMs) -> Option<Condition> {
    let (limit, oldest_ms) = (state.limit?, state.oldest_ms?);
    let severity = severity_of(ConditionCode::RateLimited, oldest_ms, now_ms)?;
    let seconds = i64::try_from(state.overdue.div_ceil(limit.max(1).into())).ok()?;
    let ends_ms = Some(now_ms.saturating_add(seconds.saturating_mul(1_000)));
    let params = ConditionParams { topic: Some(state.topic.clone()), ..ConditionParams::default() };
    let condition = ConditionCode::RateLimited.about(params).with_count(state.overdue);
    let condition = condition.with_detail(format!("the oldest was due at {}", stamp(oldest_ms)));
    Some(Condition { severity, limit: Some(limit), ends_ms, ..condition })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::admin::status::{DeliveryRates, diagnosis};
    use crate::api::status::Status;
    use crate::overrides::Overrides;

    const NOW: EpochMs = 1_800_000_000_000;

    fn status_at_limit(backlog: Backlog) -> Status {
        let backlog = Backlog { overdue: 1_200, oldest_ms: Some(NOW - 130_000), ..backlog };
        let backlogs = BTreeMap::from([((Bytes::from_static(b"Orders"), "a".to_owned()), backlog)]);
        let overview = Overview { backlogs, ..Overview::default() };
        let rates = BTreeMap::from([("Orders".to_owned(), 5)]);
        let overrides = Overrides { rates, ..Overrides::default() };
        let topics = diagnosis::topics(&[], &overview, &overrides, &DeliveryRates::default(), NOW);
        let status = diagnosis::status(&topics, &overview, NOW);
        Status { conditions: conditions(&overview, &status.causes, &topics, NOW), ..status }
    }

    #[test]
    fn a_drain_at_a_rate_limit_is_one_ticket_with_its_end() {
        let status = status_at_limit(Backlog { is_throttled: true, ..Backlog::default() });
        let [only] = &status.conditions[..] else { panic!("{status:?}") };
        assert_eq!((only.code, only.severity), (ConditionCode::RateLimited, Severity::Ticket));
        assert_eq!((only.limit, only.ends_ms), (Some(5), Some(NOW + 240_000)));
        assert_eq!(
            status.summary(&[]),
            "1,200 messages are late, the oldest by 2m10s, because of a rate limit, for at least \
             another 4m; no accepted message was lost"
        );
    }

    #[test]
    fn a_drain_names_its_pause_and_is_urgent_only_a_minute_after_it() {
        for (age_ms, unwritable, severity, is_named) in [
            (0, false, Severity::Info, true),
            (0, true, Severity::Page, true),
            (ALERT_AFTER_MS, false, Severity::Page, true),
            (200_000, false, Severity::Page, false),
        ] {
            let last_paused_ms = Some(NOW - age_ms);
            let backlog = Backlog { last_paused_ms, unwritable, ..Backlog::default() };
            let late = status_at_limit(backlog).conditions.pop().unwrap();
            assert_eq!((late.code, late.severity), (ConditionCode::MessagesLate, severity));
            assert_eq!(late.detail.contains("was paused until"), is_named, "{late:?}");
        }
    }

    #[test]
    fn a_rate_limit_does_not_hide_a_slow_or_faulty_broker() {
        let unwritable = Backlog { is_throttled: true, unwritable: true, ..Backlog::default() };
        for backlog in [Backlog::default(), unwritable] {
            let conditions = status_at_limit(backlog).conditions;
            let last = conditions.last().unwrap();
            assert_eq!((last.code, last.severity), (ConditionCode::MessagesLate, Severity::Page));
        }
    }
}
