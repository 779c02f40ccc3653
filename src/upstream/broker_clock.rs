//! The time by which a broker's messages are due: the proxy's own, unless the broker's clock is
//! behind it. Either clock may be the wrong one, so a message must be due by both.
//!
//! A broker's clock is read before the first delivery to it, and is then continued with the time
//! since boot. `setup/clock_monitor.rs` reads it again while the two clocks differ.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::UpstreamError;
use super::client::Client;
use super::settings::broker_config::BrokerConfig;
use crate::acl::Grant;
use crate::api::status::{Condition, ConditionCode, ConditionParams};
use crate::clock::steady::{MAX_SKEW_MS, SteadyClock};
use crate::clock::{Alarm, Clock, EpochMs, millis, since_boot};
use crate::remoting::code::request::GET_BROKER_RUNTIME_INFO;
use crate::remoting::command::Command;

pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// What a broker's clock showed, up to a second too early.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    broker_ms: EpochMs,
    /// The time since boot.
    at: Duration,
}

impl ClockReading {
    /// `None` if the response has no time. The request needs the same permission as the one for the
    /// broker's configuration.
    pub(crate) async fn take(client: &Client) -> Result<Option<Self>, UpstreamError> {
        let request = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
        let request = client.sign(request, Some(Grant::for_broker_config()));
        let response = client.call(request, READ_TIMEOUT).await?;
        let at = since_boot();
        Ok(broker_time(&response.body).map(|broker_ms| Self { broker_ms, at }))
    }

    pub(crate) fn age(self) -> Duration {
        since_boot().saturating_sub(self.at)
    }

    /// How far `now_ms` is ahead of the broker's clock.
    pub(crate) fn lead_ms(self, now_ms: EpochMs) -> i64 {
        now_ms.saturating_sub(self.broker_ms.saturating_add(millis(self.age())))
    }
}

/// Adds the uptime to the boot time in a response to GET_BROKER_RUNTIME_INFO. The broker computes
/// its uptime from its wall clock, so the sum follows the steps of that clock.
pub(crate) fn broker_time(body: &[u8]) -> Option<EpochMs> {
    let info: serde_json::Value = serde_json::from_slice(body).ok()?;
    let table = &info["table"];
    let boot_ms: EpochMs = table["bootTimestamp"].as_str()?.parse().ok()?;
    // The numbers have the thousands separator and the minus sign of the broker's locale.
    let mut numbers = table["runtime"].as_str()?.split(", ").map(|part| {
        let digits = String::from_iter(part.chars().filter(char::is_ascii_digit));
        let number = i64::from(digits.parse::<u32>().ok()?);
        Some(if part.contains(['-', '\u{2212}']) { -number } else { number })
    });
    let [days, hours, minutes, seconds] = std::array::from_fn(|_| numbers.next().flatten());
    boot_ms.checked_add(1_000 * (((days? * 24 + hours?) * 60 + minutes?) * 60 + seconds?))
}

#[derive(Debug, Clone, Copy)]
enum State {
    Unread,
    /// The clock cannot be read, or `--trust-clock` is set.
    Ignored,
    Read(ClockReading),
}

/// The earlier of the proxy's and one broker's time.
pub(crate) struct BrokerClock {
    own: Arc<dyn Clock>,
    state: Mutex<State>,
}

impl BrokerClock {
    /// Fails only if the connection has closed, and then the next delivery asks again. A broker
    /// that does not tell its time is not asked again.
    pub(crate) async fn read_once(
        &self,
        client: &Client,
        config: &BrokerConfig,
    ) -> Result<(), UpstreamError> {
        if !self.is_unread() {
            return Ok(());
        }
        let result = match config.denial() {
            Some(_) => Ok(None),
            None => ClockReading::take(client).await,
        };
        *self.state.lock() = match result {
            Ok(Some(reading)) => State::Read(reading),
            Err(err @ UpstreamError::Closed { .. }) => return Err(err),
            Ok(None) | Err(_) => State::Ignored,
        };
        Ok(())
    }

    pub(crate) fn update(&self, reading: ClockReading) {
        *self.state.lock() = State::Read(reading);
    }

    /// Makes the next delivery read the clock again.
    pub(crate) fn forget(&self) {
        *self.state.lock() = State::Unread;
    }

    fn is_unread(&self) -> bool {
        matches!(*self.state.lock(), State::Unread)
    }

    /// The last reading, if it shows that the broker's clock is behind `own_ms`.
    fn reading_behind(&self, own_ms: EpochMs) -> Option<ClockReading> {
        let State::Read(reading) = *self.state.lock() else { return None };
        (reading.lead_ms(own_ms) > MAX_SKEW_MS).then_some(reading)
    }

    fn earlier_ms(&self, own_ms: EpochMs) -> EpochMs {
        let lead_ms = self.reading_behind(own_ms).map_or(0, |it| it.lead_ms(own_ms));
        own_ms.saturating_sub(lead_ms)
    }
}

impl Clock for BrokerClock {
    fn wall_ms(&self) -> EpochMs {
        self.earlier_ms(self.own.wall_ms())
    }

    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }

    /// It follows the proxy's own time, so it can wake early.
    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.own.alarm()
    }
}

/// The proxy's clock, and those of the brokers that it has had due messages for.
pub(crate) struct Clocks {
    pub(crate) own: Arc<dyn Clock>,
    /// The same as `own`, or `None` with `--trust-clock`.
    pub(crate) steady: Option<SteadyClock>,
    by_broker: RwLock<BTreeMap<String, Arc<BrokerClock>>>,
}

/// A broker whose clock is behind the proxy's.
pub(crate) struct BrokerBehind {
    pub(crate) name: String,
    pub(crate) clock: Arc<BrokerClock>,
    pub(crate) reading: ClockReading,
}

impl Clocks {
    pub(crate) fn new(machine: Arc<dyn Clock>, is_trusted: bool) -> Arc<Self> {
        let steady = (!is_trusted).then(|| SteadyClock::new(Arc::clone(&machine)));
        let own: Arc<dyn Clock> = match &steady {
            Some(steady) => Arc::new(steady.clone()),
            None => machine,
        };
        Arc::new(Self { own, steady, by_broker: RwLock::default() })
    }

    pub(crate) fn of(&self, broker: &str) -> Arc<BrokerClock> {
        let state = if self.steady.is_some() { State::Unread } else { State::Ignored };
        let create = || Arc::new(BrokerClock { own: Arc::clone(&self.own), state: state.into() });
        Arc::clone(self.by_broker.write().entry(broker.to_owned()).or_insert_with(create))
    }

    /// An earlier time than `own_ms` by which a message must be due too, before it may pass without
    /// being held. Until the broker's clock is read, the producer's stands in for it.
    pub(crate) fn earlier_time_ms(
        &self,
        broker: &str,
        own_ms: EpochMs,
        born_ms: impl FnOnce() -> Option<EpochMs>,
    ) -> Option<EpochMs> {
        self.steady.as_ref()?;
        let other_ms = match self.by_broker.read().get(broker) {
            Some(clock) if !clock.is_unread() => clock.earlier_ms(own_ms),
            _ => born_ms()?.saturating_add(MAX_SKEW_MS),
        };
        (other_ms < own_ms).then_some(other_ms)
    }

    pub(crate) fn brokers_behind(&self) -> Vec<BrokerBehind> {
        let own_ms = self.own.wall_ms();
        let behind = |(name, clock): (&String, &Arc<BrokerClock>)| {
            let reading = clock.reading_behind(own_ms)?;
            Some(BrokerBehind { name: name.clone(), clock: Arc::clone(clock), reading })
        };
        self.by_broker.read().iter().filter_map(behind).collect()
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let mut all = Vec::new();
        if let Some(step_ms) = self.steady.as_ref().and_then(SteadyClock::pending_step_ms) {
            let detail = format!("it has jumped by {:+} s", step_ms / 1_000);
            all.push(ConditionCode::ClockJumped.condition().with_detail(detail));
        }
        for BrokerBehind { name, reading, .. } in self.brokers_behind() {
            let lead_s = reading.lead_ms(self.own.wall_ms()) / 1_000;
            let condition = ConditionCode::ClockAhead.about(ConditionParams::of_broker(&name));
            all.push(condition.with_detail(format!("the proxy's clock is {lead_s} s ahead")));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_broker_time_from_runtime_info() {
        const BOOT_MS: EpochMs = 1_800_000_000_000;
        for (runtime, uptime_s) in [
            ("[ 1 days, 2 hours, 3 minutes, 4 seconds ]", Some(93_784)),
            ("[ 1,000 days, 0 hours, 0 minutes, 4 seconds ]", Some(86_400_004)),
            ("[ 0 days, -2 hours, 0 minutes, -4 seconds ]", Some(-7_204)),
            ("[ 1 days ]", None),
        ] {
            let body =
                format!(r#"{{"table":{{"bootTimestamp":"{BOOT_MS}","runtime":"{runtime}"}}}}"#);
            let expected = uptime_s.map(|seconds: i64| BOOT_MS + 1_000 * seconds);
            assert_eq!(broker_time(body.as_bytes()), expected, "{runtime}");
        }
        assert_eq!((broker_time(b""), broker_time(b"{}")), (None, None));
    }
}
