//! Converts a saved message for a stock broker, which knows none of the proxy's properties.

use crate::clock::EpochMs;
use crate::config::units::Millis;
use crate::intercept::validate::MAX_PROPERTIES_BYTES;
use crate::remoting::properties::{Properties, name};
use crate::upstream::settings::broker_config::BrokerConfig;
use crate::upstream::settings::broker_timers::BrokerTimers;

const NO_TIMERS: &str = "the broker has no timers: it needs RocketMQ 5.x";

/// The destination cannot hold this message, and has stored nothing.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unsupported(pub(crate) String);

pub(crate) type UsableTimers = Result<BrokerTimers, Unsupported>;

pub(super) fn timers_of(config: &BrokerConfig) -> UsableTimers {
    let cause = |denial: &str| {
        format!("the broker denies access to its timer settings; check --access-key ({denial})")
    };
    config.timers.ok_or_else(|| Unsupported(config.denial().map_or(NO_TIMERS.to_owned(), cause)))
}

/// Fails if the message needs something that only a proxy does.
pub(super) fn check_plain(properties: Properties<'_>) -> Result<(), Unsupported> {
    match name::SCHEDULE.into_iter().find(|it| properties.get(it).is_some()) {
        Some(name) => Err(Unsupported(format!("a stock broker ignores {name}"))),
        None => Ok(()),
    }
}

/// A broker accepts a message that is too large for its timer, and then loses it or stops the timer.
pub(super) fn check_size(
    timers: BrokerTimers,
    topic: &[u8],
    properties: &[u8],
    body_bytes: usize,
) -> Result<(), Unsupported> {
    if timers.properties_bytes(topic, properties) > MAX_PROPERTIES_BYTES {
        let cause = "its properties leave no room for those that the broker's timer adds";
        return Err(Unsupported(cause.to_owned()));
    }
    if !timers.can_read(topic, properties, body_bytes) {
        return Err(Unsupported(format!(
            "it is too large for the broker's timer, whose maxMessageSize of {} bytes includes the \
             properties; a higher one needs a restart of the broker",
            timers.max_record_bytes
        )));
    }
    Ok(())
}

/// The properties with which the broker delivers the message at `due_ms`, or soon after.
/// `properties` must have no level and no relative delay.
pub(super) fn properties_for(
    timers: BrokerTimers,
    properties: Properties<'_>,
    due_ms: EpochMs,
    now_ms: EpochMs,
) -> Result<Vec<u8>, Unsupported> {
    let deliver_ms = timers.deliver_ms(due_ms);
    if deliver_ms - now_ms > timers.max_delay_ms {
        let limit = Millis(timers.max_delay_ms.into());
        return Err(Unsupported(format!(
            "it is due beyond the broker's timerMaxDelaySec of {limit}"
        )));
    }
    if timers.max_retained_delay_ms().is_some_and(|limit_ms| deliver_ms - now_ms > limit_ms) {
        let retention = Millis(timers.retention_ms.into());
        let roll = Millis(timers.roll_ms.into());
        return Err(Unsupported(format!(
            "the broker could lose it: raise its fileReservedTime of {retention} above {roll} ({})",
            timers.roll_settings()
        )));
    }
    // With `TIMER_OUT_MS`, the broker would take the message for one that its timer has released.
    let stale = [name::TIMER_DELIVER_MS, name::TIMER_OUT_MS, name::DUE_TIMESTAMP];
    let [deliver, due] = [deliver_ms, due_ms].map(|it| it.to_string());
    let added = [(name::TIMER_DELIVER_MS, &*deliver), (name::DUE_TIMESTAMP, &*due)];
    Ok(Properties::new(&properties.without(&stale)).with_entries(&added))
}
