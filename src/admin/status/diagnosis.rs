//! Pure functions that derive the state of topics and brokers, the causes of lateness and remedies.

use std::collections::BTreeMap;

use super::DeliveryRates;
use crate::api::status::{Broker, Cause, CauseKind, Paused, Remedy, Status, Topic};
use crate::clock::{EpochMs, millis};
use crate::config::times::stamp;
use crate::dispatch::admin_handle::{Backlog, BrokerRejection, Overview};
use crate::overrides::Overrides;
use crate::store::TopicCount;
use crate::timers::text;

/// Part of a broker's response to a request that has no signature.
const UNSIGNED_REMARK: &str = "No accessKey is configured";

/// A message counts as late once it has been overdue for this long.
pub(super) const LATE_AFTER_MS: i64 = 1_000;
pub(super) const FORCE_HINT: &str = " (if the broker is lost for good, use `redirect --force`)";

/// All topics with messages or overrides, sorted by lateness and then by size, both descending.
pub(crate) fn topics(
    counts: &[TopicCount],
    overview: &Overview,
    overrides: &Overrides,
    rates: &DeliveryRates,
    now_ms: EpochMs,
) -> Vec<Topic> {
    let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
    for ((topic, _), backlog) in &overview.backlogs {
        let state = topics.entry(text(topic)).or_default();
        state.overdue += backlog.overdue;
        state.parked += backlog.parked;
        let late = backlog.oldest_ms.filter(|oldest| oldest + LATE_AFTER_MS <= now_ms);
        state.oldest_ms = state.oldest_ms.into_iter().chain(late).min();
    }
    for count in counts {
        let state = topics.entry(text(&count.topic)).or_default();
        state.pending = count.pending;
        // The dispatcher does not see overdue messages that were spilled to disk.
        state.overdue = state.overdue.max(count.overdue.saturating_sub(state.parked));
        state.next_due = count.next_ms.map(stamp);
    }
    for (topic, pause) in &overrides.paused {
        topics.entry(topic.clone()).or_default().paused = Some(Paused {
            since: stamp(pause.since_ms),
            until: stamp(pause.until_ms),
            reason: pause.reason.clone(),
            by: pause.by.clone(),
        });
    }
    for (topic, quota) in &overrides.quotas {
        topics.entry(topic.clone()).or_default().max_pending = Some(*quota);
    }
    for (topic, limit) in &overrides.rates {
        topics.entry(topic.clone()).or_default().limit = Some(*limit);
    }
    for (topic, state) in &mut topics {
        let rate = rates.by_topic.get(topic.as_bytes()).copied().unwrap_or_default();
        state.per_second = (rate * 10.0).round() / 10.0;
        state.pending = state.pending.max(state.overdue + state.parked);
        topic.clone_into(&mut state.topic);
    }
    let mut topics: Vec<_> = topics.into_values().collect();
    topics.sort_by_key(|state| {
        let is_paused = state.paused.is_some();
        let oldest = match state.oldest_ms {
            Some(oldest_ms) if !is_paused => oldest_ms,
            _ => EpochMs::MAX,
        };
        (oldest, is_paused, std::cmp::Reverse(state.pending))
    });
    topics
}

/// All brokers of the cluster, plus any others that have a backlog, a failure or a redirect.
pub(super) fn brokers(
    masters: &BTreeMap<String, String>,
    overview: &Overview,
    overrides: &Overrides,
    now_ms: EpochMs,
) -> Vec<Broker> {
    let mut brokers: BTreeMap<&str, Broker> = BTreeMap::new();
    for (name, address) in masters {
        brokers.entry(name).or_default().address = Some(address.clone());
    }
    for ((_, name), backlog) in &overview.backlogs {
        let state = brokers.entry(name).or_default();
        state.overdue += backlog.overdue;
        state.parked += backlog.parked;
        state.oldest_ms = state.oldest_ms.into_iter().chain(backlog.oldest_ms).min();
    }
    for (name, failure) in &overview.brokers {
        if let Some(failure) = failure {
            let state = brokers.entry(name).or_default();
            state.failing_since = Some(stamp(now_ms.saturating_sub(millis(failure.duration))));
            state.why = Some(failure.error.clone());
        }
    }
    for (name, cause) in &overview.without_lease {
        brokers.entry(name).or_default().why = Some(cause.clone());
    }
    for (from, to) in &overrides.redirects {
        let state = brokers.entry(from).or_default();
        (state.redirected_to, state.forced) = (Some(to.clone()), overrides.is_forced(from));
    }
    let named = brokers.into_iter();
    named.map(|(broker, state)| Broker { broker: broker.to_owned(), ..state }).collect()
}

/// The part of the status that follows from the backlog.
pub(super) fn status(topics: &[Topic], overview: &Overview, now_ms: EpochMs) -> Status {
    let late = || topics.iter().filter(|it| it.paused.is_none() && it.oldest_ms.is_some());
    Status {
        overdue: topics.iter().map(|it| it.overdue).sum(),
        late: late().map(|it| it.overdue).sum(),
        paused: topics.iter().filter(|it| it.paused.is_some()).map(|it| it.overdue).sum(),
        parked: topics.iter().map(|it| it.parked).sum(),
        oldest_ms: late().filter_map(|it| it.oldest_ms).min(),
        at_ms: now_ms,
        causes: causes(topics, overview),
        ..Status::default()
    }
}

/// The reason why a topic's messages are not being delivered to a broker, if there is one.
pub(super) fn waiting_reason(causes: &[Cause], topic: &str, broker: &str) -> Option<String> {
    let applies = |cause: &&Cause| {
        cause.topic.as_ref().is_none_or(|name| name == topic)
            && cause.broker.as_ref().is_none_or(|name| name == broker)
    };
    let cause = causes.iter().find(applies)?;
    Some(match &cause.broker {
        Some(broker) => format!("{broker}: {}", cause.why),
        None => cause.why.clone(),
    })
}

pub(super) fn causes(topics: &[Topic], overview: &Overview) -> Vec<Cause> {
    let mut causes = lease_causes(overview);
    causes.extend(broker_causes(overview));
    for ((topic, broker), backlog) in &overview.backlogs {
        let topic = text(topic);
        let cause = |kind, messages, why| Cause {
            kind,
            topic: Some(topic.clone()),
            broker: Some(broker.clone()),
            messages,
            oldest_ms: backlog.oldest_ms,
            why,
            ..Cause::default()
        };
        if backlog.unwritable {
            let why = format!(
                "not writable for topic {topic}: restore its write permission or write queues"
            );
            causes.push(cause(CauseKind::NotWritable, backlog.overdue, why));
        }
        let Some(BrokerRejection { remark, rejected_by: by }) = &backlog.last_rejection else {
            continue;
        };
        // Brokers append a link to their FAQ on further lines.
        let remark = remark.lines().next().unwrap_or_default();
        let why = match by {
            Some(other) => format!("its messages go to {other}, which rejects them: {remark}"),
            None if remark.contains(UNSIGNED_REMARK) => format!(
                "rejects messages that were sent without a signature, before its ACL was enabled: \
                 cancel them by due time, and resend the backup with `send --from FILE \
                 --access-key KEY --secret-key-file FILE` ({remark})"
            ),
            None => format!("rejects messages: {remark}"),
        };
        let path = query("/api/v1/parked/redrive", &[("topic", &topic)]);
        let remedy = Remedy { label: "Retry parked messages".into(), method: "POST".into(), path };
        let remedy = (backlog.parked > 0).then_some(remedy);
        causes.push(Cause { remedy, ..cause(CauseKind::Rejected, backlog.refused.max(1), why) });
    }
    causes.extend(topics.iter().filter_map(override_cause));
    causes.sort_by_key(|cause| std::cmp::Reverse(cause.messages));
    causes
}

/// [`super::missing_brokers::add_commands`] adds their remedies.
fn broker_causes(overview: &Overview) -> Vec<Cause> {
    let cause = |name: &String| {
        let failure = overview.brokers.get(name)?.as_ref()?;
        let backlogs = overview.backlogs.iter().filter(|((_, original), backlog)| {
            backlog.failover_to.as_ref().unwrap_or(original) == name
        });
        let waiting = waiting_for(name, backlogs.map(|it| it.1))?;
        Some(Cause { kind: CauseKind::BrokerFailing, why: failure.error.clone(), ..waiting })
    };
    let with_lease = overview.brokers.keys().filter(|it| !overview.without_lease.contains_key(*it));
    with_lease.filter_map(cause).collect()
}

/// A cause with the totals of a broker's backlogs. `None` if no message is overdue.
fn waiting_for<'a>(broker: &str, all: impl Iterator<Item = &'a Backlog> + Clone) -> Option<Cause> {
    let messages = all.clone().map(|backlog| backlog.overdue).sum();
    let oldest_ms = all.filter_map(|backlog| backlog.oldest_ms).min();
    let broker = Some(broker.to_owned());
    if messages == 0 {
        return None;
    }
    Some(Cause { broker, messages, oldest_ms, ..Cause::default() })
}

pub(super) fn redirect_remedy(from: &str, to: &str) -> Remedy {
    let path = query("/api/v1/redirects", &[("from", from), ("to", to)]);
    Remedy { label: format!("Redirect to {to}"), method: "PUT".into(), path }
}

/// Offers no remedy, because only a forced redirect helps, and that can duplicate messages.
fn lease_causes(overview: &Overview) -> Vec<Cause> {
    let cause = |(name, why): (&String, &String)| {
        let backlogs = overview.backlogs.iter().filter(|((_, of), _)| of == name);
        let waiting = waiting_for(name, backlogs.map(|it| it.1))?;
        Some(Cause { kind: CauseKind::NoLease, why: format!("{why}{FORCE_HINT}"), ..waiting })
    };
    overview.without_lease.iter().filter_map(cause).collect()
}

/// For a reader who may not redirect, or a broker whose redirect is already forced.
pub(super) fn remove_force_hint(cause: &mut Cause) {
    cause.why = cause.why.replace(FORCE_HINT, "");
}

/// The cause for a topic that is paused or delayed by its rate limit.
fn override_cause(state: &Topic) -> Option<Cause> {
    let names = [("topic", state.topic.as_str())];
    let (why, label, path) = match (&state.paused, state.limit) {
        (Some(paused), _) => {
            let by = if paused.by == "loopback" { "a local operator" } else { paused.by.as_str() };
            let separator = if paused.reason.is_empty() { "" } else { ": " };
            let why = format!("paused by {by} until {}{separator}{}", paused.until, paused.reason);
            (why, "Resume", query("/api/v1/pauses", &names))
        }
        (None, Some(limit)) if state.overdue > 0 => (
            format!("rate limited to {limit} per second"),
            "Remove the rate limit",
            query("/api/v1/rates", &names),
        ),
        _ => return None,
    };
    Some(Cause {
        kind: if state.paused.is_some() { CauseKind::Paused } else { CauseKind::RateLimited },
        topic: Some(state.topic.clone()),
        broker: None,
        messages: state.overdue,
        oldest_ms: state.oldest_ms,
        why,
        remedy: Some(Remedy { label: label.into(), method: "DELETE".into(), path }),
        proxy: None,
    })
}

fn query(path: &str, names: &[(&str, &str)]) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(names).finish();
    format!("{path}?{query}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::admin::status::delivery_conditions::conditions;
    use crate::admin::status::missing_brokers::add_commands;
    use crate::api::status::{ConditionCode, ConditionParams};
    use crate::dispatch::admin_handle::BrokerOutage;
    use crate::overrides::Pause;

    const NOW: EpochMs = 1_800_000_000_000;

    fn overview() -> Overview {
        let key = |topic: &'static str, broker: &str| {
            (Bytes::from_static(topic.as_bytes()), broker.to_owned())
        };
        let late =
            Backlog { overdue: 12_400, oldest_ms: Some(NOW - 540_700), ..Backlog::default() };
        let refused = Backlog {
            overdue: 1,
            parked: 3,
            refused: 3,
            last_rejection: Some(BrokerRejection {
                remark: "the topic[x] not exist".to_owned(),
                rejected_by: None,
            }),
            ..Backlog::default()
        };
        let failure = BrokerOutage {
            duration: Duration::from_secs(60),
            error: "connection refused".to_owned(),
        };
        Overview {
            backlogs: BTreeMap::from([(key("orders", "b"), late), (key("x", "a"), refused)]),
            brokers: BTreeMap::from([("a".to_owned(), None), ("b".to_owned(), Some(failure))]),
            ..Overview::default()
        }
    }

    #[test]
    fn the_summary_names_counts_and_the_main_cause() {
        let healthy = Status { pending: 1, ..Status::default() };
        assert_eq!(
            healthy.summary(&[]),
            "1 message is pending, none is late; no accepted message was lost"
        );
        assert_eq!(
            healthy.summary(&["b".into()]),
            "1 message is pending, and uncounted ones may be late; messages at b are not counted: \
             no valid response"
        );
        let low_disk = vec![ConditionCode::DiskLow.condition()];
        let summary = Status { conditions: low_disk, ..healthy.clone() }.summary(&[]);
        assert!(summary.starts_with("the free disk space is close to --min-free; 1 "), "{summary}");
        let starting = vec![ConditionCode::Starting.condition()];
        let starting = Status { conditions: starting, ..healthy }.summary(&[]);
        assert!(starting.contains("not counted yet") && !starting.contains("lost"), "{starting}");
        assert!(!starting.contains("none is late"), "{starting}");
        let states =
            topics(&[], &overview(), &Overrides::default(), &DeliveryRates::default(), NOW);
        let mut degraded = status(&states, &overview(), NOW);
        let clusters = BTreeMap::from(["a", "b"].map(|it| (it.to_owned(), "main".to_owned())));
        add_commands(&mut degraded.causes, &clusters, &Overrides::default(), &Default::default());
        degraded.conditions = conditions(&overview(), &degraded.causes, &states, NOW);
        assert_eq!(
            degraded.summary(&[]),
            "deliveries to broker b fail; 12,400 messages are late, the oldest by 9m; 3 are \
             parked; no accepted message was lost"
        );
        let remedies: Vec<_> = degraded
            .causes
            .iter()
            .map(|it| (it.messages, &*it.remedy.as_ref().unwrap().path))
            .collect();
        assert_eq!(
            remedies,
            [(12_400, "/api/v1/redirects?from=b&to=a"), (3, "/api/v1/parked/redrive?topic=x")]
        );
        let unreachable = ConditionCode::BrokerUnreachable.about(ConditionParams::of_broker("b"));
        let conditions = vec![unreachable, ConditionCode::NoNameServer.condition()];
        let worse = Status { conditions, damaged: 2, ..Status::default() };
        assert_eq!(
            worse.summary(&[]),
            "broker b is unreachable; no name server responds; \
             0 messages are pending, none is late; 2 corrupt records on disk: see the log"
        );
    }

    #[test]
    fn explains_why_a_message_is_waiting() {
        let pause = Pause {
            since_ms: NOW - 1,
            until_ms: NOW,
            reason: "stock-taking".to_owned(),
            by: "ann".to_owned(),
        };
        let overrides = Overrides {
            paused: BTreeMap::from([("bills".to_owned(), pause)]),
            ..Overrides::default()
        };
        let mut overview = overview();
        let failed_over = Backlog {
            parked: 1,
            refused: 1,
            last_rejection: Some(BrokerRejection {
                remark: "the topic[y] not exist".to_owned(),
                rejected_by: Some("b".to_owned()),
            }),
            ..Backlog::default()
        };
        overview.backlogs.insert((Bytes::from_static(b"y"), "a".to_owned()), failed_over);
        let states = topics(&[], &overview, &overrides, &DeliveryRates::default(), NOW);
        let causes = causes(&states, &overview);
        for (topic, broker, expected) in [
            ("orders", "b", Some("b: connection refused")),
            ("x", "a", Some("a: rejects messages: the topic[x] not exist")),
            ("y", "a", Some("a: its messages go to b, which rejects them: the topic[y] not exist")),
            ("bills", "a", Some("paused by ann until 2027-01-15T08:00:00.000Z: stock-taking")),
            ("orders", "a", None),
        ] {
            assert_eq!(
                waiting_reason(&causes, topic, broker).as_deref(),
                expected,
                "{topic} {broker}"
            );
        }
    }

    #[test]
    fn remedy_for_unsigned_messages_has_the_whole_account() {
        let mut overview = overview();
        let rejection = overview.backlogs.values_mut().find_map(|it| it.last_rejection.as_mut());
        rejection.unwrap().remark = format!("AclException: {UNSIGNED_REMARK}");
        let why = waiting_reason(&causes(&[], &overview), "x", "a").unwrap();
        assert!(why.contains("--access-key KEY --secret-key-file FILE`"), "{why}");
    }

    #[test]
    fn summary_reports_missing_write_permission() {
        let mut overview = overview();
        overview.brokers.clear();
        overview.backlogs.values_mut().for_each(|backlog| backlog.unwritable = backlog.parked == 0);
        let states = topics(&[], &overview, &Overrides::default(), &DeliveryRates::default(), NOW);
        let mut status = status(&states, &overview, NOW);
        status.conditions = conditions(&overview, &status.causes, &states, NOW);
        let summary = status.summary(&[]);
        let why = "topic orders is not writable on broker b;";
        assert!(summary.contains(why), "{summary}");
    }

    #[test]
    fn a_paused_topic_is_not_late() {
        let pause = Pause {
            since_ms: NOW - 1,
            until_ms: NOW + 1,
            reason: "stock-taking".to_owned(),
            by: "ann".to_owned(),
        };
        let overrides = Overrides {
            paused: BTreeMap::from([("orders".to_owned(), pause)]),
            ..Overrides::default()
        };
        let states = topics(&[], &overview(), &overrides, &DeliveryRates::default(), NOW);
        assert_eq!(states.last().unwrap().topic, "orders");
        let status = status(&states, &Overview::default(), NOW);
        let summary = status.summary(&[]);
        assert!(
            summary.contains("none is late; 3 are parked; 12,400 are overdue in paused topics"),
            "{summary}"
        );
        assert_eq!(status.causes[0].remedy.as_ref().unwrap().method, "DELETE");
    }
}
