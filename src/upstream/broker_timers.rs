//! The settings of a 5.x broker's own timers.

use super::store_settings::ConfigText;
use crate::clock::EpochMs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerTimers {
    /// `timerPrecisionMs`, above zero.
    precision_ms: i64,
    /// `timerMaxDelaySec`.
    pub(crate) max_delay_ms: i64,
}

impl BrokerTimers {
    pub(super) fn parse(config: ConfigText<'_>) -> Option<Self> {
        let is_stopped = match config.is_true("timerRocksDBEnable") {
            true => config.is_true("timerRocksDBStopScan"),
            false => config.is_true("timerStopEnqueue"),
        };
        let is_running = config.is_true("timerWheelEnable")
            && !config.is_true("timerStopDequeue")
            && !is_stopped;
        let positive = |name| config.number::<i32>(name).filter(|it| *it > 0).map(i64::from);
        is_running.then_some(Self {
            precision_ms: positive("timerPrecisionMs")?,
            max_delay_ms: positive("timerMaxDelaySec")? * 1_000,
        })
    }

    /// The `TIMER_DELIVER_MS` with which a message is not early.
    ///
    /// A broker rounds down to the last multiple of its precision before that time. Its RocksDB
    /// timers also read one such period ahead.
    pub(crate) fn deliver_ms(self, due_ms: EpochMs) -> EpochMs {
        due_ms + 2 * self.precision_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_timers_count() {
        for (settings, is_running) in [
            ("", true),
            ("timerWheelEnable=false", false),
            ("timerStopEnqueue=true", false),
            ("timerStopDequeue=true", false),
            ("timerStopEnqueue=true timerRocksDBEnable=true", true),
            ("timerRocksDBEnable=true timerRocksDBStopScan=true", false),
        ] {
            let text =
                format!("{settings} timerWheelEnable=true timerPrecisionMs=200 timerMaxDelaySec=9");
            let timers = BrokerTimers::parse(ConfigText(text.replace(' ', "\n").as_bytes()));
            let expected = BrokerTimers { precision_ms: 200, max_delay_ms: 9_000 };
            assert_eq!(timers, is_running.then_some(expected), "{settings}");
        }
        assert_eq!(BrokerTimers::parse(ConfigText(b"brokerName=of-4.x")), None);
    }
}
