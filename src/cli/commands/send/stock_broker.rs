//! Converts a saved message for a stock broker, which knows none of the proxy's properties.

use crate::clock::EpochMs;
use crate::config::units::Millis;
use crate::remoting::properties::{Properties, name};
use crate::upstream::broker_config::BrokerConfig;
use crate::upstream::broker_timers::BrokerTimers;

const NO_TIMERS: &str = "the broker has no running timers: it needs RocketMQ 5.x with \
    timerWheelEnable=true, and without timerStopEnqueue and timerStopDequeue";

/// The destination cannot hold this message, and has stored nothing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unsupported(pub(crate) String);

pub(crate) type UsableTimers = Result<BrokerTimers, Unsupported>;

pub(super) fn timers_of(config: &BrokerConfig) -> UsableTimers {
    let denied = "the broker denies access to its timer settings; give an admin's --access-key";
    config.timers.ok_or_else(|| Unsupported(config.denial().map_or(NO_TIMERS, |_| denied).into()))
}

/// The properties with which the broker delivers the message at `due_ms`, or soon after.
/// `properties` must have no level and no relative delay.
pub(super) fn properties_for(
    timers: UsableTimers,
    properties: Properties<'_>,
    due_ms: Option<EpochMs>,
    now_ms: EpochMs,
) -> Result<Vec<u8>, Unsupported> {
    if let Some(name) = name::SCHEDULE.into_iter().find(|it| properties.get(it).is_some()) {
        return Err(Unsupported(format!("a stock broker ignores {name}")));
    }
    let Some(due_ms) = due_ms.filter(|it| *it > now_ms) else {
        return Ok(properties.bytes().to_vec());
    };
    let timers = timers?;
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
