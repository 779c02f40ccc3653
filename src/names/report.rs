//! Says what a send has replaced or ended: in its response, and in the log.

use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::NameService;
use crate::api::names::{NameResult, SeriesDigests, TopicAndName, WithdrawnMessage};
use crate::clock::EpochMs;
use crate::intercept::name_report::{NameReport, ReportedMessage};
use crate::intercept::recurrence::Recurrence;
use crate::remoting::properties::name;
use crate::remoting::{message_id, stored};
use crate::store::{Found, Hold};
use crate::timers::{Timer, TimerState};
use crate::util::slowdown::RequestTimeout;

/// A name has one message, apart from those of unfinished sends.
const MAX_DESCRIBED: usize = 4;
/// The withdrawal waits for the read, and matters more.
const READ_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(100);
/// Properties that have their own digest, or that differ between equal registrations.
const NOT_AMONG_OTHERS: [&str; 5] =
    [name::TAGS, name::KEYS, name::UNIQ_KEY, name::WAIT, name::DUE_TIMESTAMP];

/// `None` unless the message is a series. It must have its body.
pub(super) fn digests_of(hold: &Hold) -> Option<SeriesDigests> {
    let rule = Recurrence::of_record(hold)?.digest;
    let header = stored::decode(&hold.header).ok()?;
    let properties = header.properties();
    let digest = |property: &str| xxh3_64(properties.get(property).unwrap_or_default());
    let mut others = 0_u64;
    for (key, value) in properties.iter() {
        if !NOT_AMONG_OTHERS.iter().chain(&name::RULE).any(|it| it.as_bytes() == key) {
            // A sum, because clients order the properties differently.
            others = others.wrapping_add(xxh3_64(&[key, value].join(&0_u8)));
        }
    }
    let (tag, keys) = (digest(name::TAGS), digest(name::KEYS));
    Some(SeriesDigests { rule, tag, keys, body: xxh3_64(&hold.body), others })
}

fn differences(old: SeriesDigests, new: SeriesDigests) -> Vec<String> {
    let parts = [
        ("rule", old.rule != new.rule),
        ("tag", old.tag != new.tag),
        ("keys", old.keys != new.keys),
        ("body", old.body != new.body),
        ("properties", old.others != new.others),
    ];
    parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part.to_owned()).collect()
}

/// The report of a send that has changed nothing so far.
pub(super) fn report_of_search(of: &TopicAndName, found: &NameResult) -> NameReport {
    NameReport {
        of: of.clone(),
        blocked_by: None,
        had_message: found.pending > 0,
        had_series: found.occurrence.is_some(),
        due_ms: None,
        is_paused: false,
        withdrawn: Vec::new(),
    }
}

/// `new` is the series that the send has registered.
pub(super) fn add_withdrawal(
    report: &mut NameReport,
    result: &NameResult,
    new: Option<SeriesDigests>,
) {
    report.had_series |= !result.occurrences.is_empty();
    report.had_message |= !result.withdrawn.is_empty();
    for old in &result.withdrawn {
        report.withdrawn.push(ReportedMessage {
            id: message_id::short(old.id),
            due_ms: old.due_ms,
            is_series: old.is_series,
            may_arrive: old.may_arrive,
            differences: old.digests.zip(new).map(|(old, new)| differences(old, new)),
        });
    }
}

/// Those of the described messages that a withdrawal has completed.
pub(super) fn withdrawn_among(
    described: Vec<WithdrawnMessage>,
    timers: &[Timer],
) -> Vec<WithdrawnMessage> {
    let with_outcome = |message: WithdrawnMessage| {
        let timer = timers.iter().find(|it| it.id.0 == message.id)?;
        match timer.state {
            TimerState::Cancelled => Some(message),
            TimerState::MaybeDelivered => Some(WithdrawnMessage { may_arrive: true, ..message }),
            _ => None,
        }
    };
    described.into_iter().filter_map(with_outcome).collect()
}

/// Its producer gets code 0, and may not know that the name had a series.
pub(super) fn log_ended_series(of: &TopicAndName) {
    tracing::warn!(
        topic = of.topic.as_str(),
        name = of.name.as_str(),
        "a single message has replaced a series, which ends it; if that was a mistake, register \
         the series again"
    );
}

impl NameService {
    /// Call it before the withdrawal, after which the bodies may be gone.
    pub(super) async fn describe_records(&self, records: &[Found]) -> Vec<WithdrawnMessage> {
        let mut described = Vec::new();
        for Found { held, .. } in records.iter().rev().take(MAX_DESCRIBED) {
            let is_series = held.hold.is_series();
            let mut digests = None;
            if is_series {
                let read = self.timers.store.current().find_with_body(held.id);
                if let Ok(Ok(Some(whole))) = timeout(READ_TIMEOUT.get(), read).await {
                    digests = digests_of(&whole.hold);
                }
            }
            described.push(WithdrawnMessage {
                id: held.public_id().0,
                due_ms: held.hold.due_ms,
                is_series,
                may_arrive: false,
                digests,
            });
        }
        described
    }

    pub(super) fn is_paused(&self, of: &TopicAndName, due_ms: EpochMs) -> bool {
        self.overrides.snapshot().series_pause(of.topic.as_bytes(), &of.name, due_ms).is_some()
    }
}
