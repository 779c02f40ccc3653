//! The settings of a 5.x broker's own timers.

use super::store_settings::{ConfigText, DEFAULT_RETENTION_HOURS};
use crate::clock::EpochMs;

const HOUR_MS: i64 = 3_600_000;
/// `TIMER_WHEEL_TTL_DAY` in seconds, less `TIMER_BLANK_SLOTS`.
const MAX_ROLL_SLOTS: i64 = 7 * 86_400 - 60;
/// Allows for a timer that lags, or whose broker restarts.
const RETENTION_MARGIN_MS: i64 = 600_000;
const DEFAULT_MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The fixed fields of a record with IPv6 hosts, and the timer's own topic.
const RECORD_OVERHEAD_BYTES: usize = 115 + "rmq_sys_wheel_timer".len();
/// What a broker adds to the properties when it stores, rolls and delivers a message, apart from
/// the names of its topic, cluster and region. Releases up to 5.5 usually add under 300 bytes.
const ADDED_PROPERTIES_BYTES: usize = 1 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerTimers {
    /// How long before its `TIMER_DELIVER_MS` a message can be delivered.
    lead_ms: i64,
    /// `timerPrecisionMs`.
    precision_ms: i64,
    /// `timerMaxDelaySec`.
    pub(crate) max_delay_ms: i64,
    /// A timer only points into the commit log. This is the longest time until it reads a message,
    /// to deliver it or to write it again.
    pub(crate) roll_ms: i64,
    /// `fileReservedTime`.
    pub(crate) retention_ms: i64,
    /// `maxMessageSize`. A broker applies it to the body of a send, but its timer to the whole
    /// record. The RocksDB timer drops a larger one. The other timer has 100 bytes to spare (64 KiB
    /// in 5.5.1), and stops for good at a record beyond that.
    pub(crate) max_record_bytes: usize,
    /// The lengths of `brokerClusterName` and `regionId`.
    name_bytes: usize,
    is_rocksdb: bool,
}

impl BrokerTimers {
    pub(in crate::upstream) fn parse(config: ConfigText<'_>) -> Option<Self> {
        let is_rocksdb = config.is_true("timerRocksDBEnable");
        let number = |name| config.number::<i32>(name).map(i64::from);
        let at_least = |min: i64, name| number(name).filter(|it| *it >= min);
        // Both timers get a time that is rounded down to this precision, and read one step ahead.
        let precision_ms = at_least(1, "timerPrecisionMs")?;
        let (step_ms, roll_ms) = if is_rocksdb {
            // At each interval, it writes the messages again that are due beyond the range.
            let interval = at_least(1, "timerRocksDBRollIntervalHours").unwrap_or(1);
            let range = at_least(1, "timerRocksDBRollRangeHours").unwrap_or(2);
            let step_ms = at_least(100, "timerRocksDBPrecisionMs").unwrap_or(1_000);
            (step_ms, (interval + range) * HOUR_MS)
        } else {
            let slots = at_least(2, "timerRollWindowSlot").unwrap_or(MAX_ROLL_SLOTS);
            (precision_ms, slots.min(MAX_ROLL_SLOTS) * precision_ms)
        };
        let hours = number("fileReservedTime").unwrap_or(DEFAULT_RETENTION_HOURS.into());
        let len = |name| config.value(name).map_or(0, <[u8]>::len);
        Some(Self {
            lead_ms: precision_ms + step_ms,
            precision_ms,
            max_delay_ms: at_least(1, "timerMaxDelaySec")? * 1_000,
            roll_ms,
            retention_ms: hours.max(0) * HOUR_MS,
            max_record_bytes: config.number("maxMessageSize").unwrap_or(DEFAULT_MAX_MESSAGE_BYTES),
            name_bytes: len("brokerClusterName") + len("regionId"),
            is_rocksdb,
        })
    }

    /// The `TIMER_DELIVER_MS` with which a message is not early.
    pub(crate) fn deliver_ms(self, due_ms: EpochMs) -> EpochMs {
        due_ms + self.lead_ms
    }

    /// The step in which a RocksDB timer keeps a message that is due then. `None` for other timers.
    pub(crate) fn rocksdb_slot(self, due_ms: EpochMs) -> Option<i64> {
        // A multiple of the precision belongs to the step before it.
        self.is_rocksdb.then(|| (self.deliver_ms(due_ms) - 1) / self.precision_ms)
    }

    /// The most that the properties of a message can grow to at the broker.
    pub(crate) fn properties_bytes(self, topic: &[u8], properties: &[u8]) -> usize {
        // A broker also replaces invalid UTF-8.
        let own = String::from_utf8_lossy(properties).len();
        own + topic.len() + self.name_bytes + ADDED_PROPERTIES_BYTES
    }

    /// Whether the timer can read the record of a message.
    pub(crate) fn can_read(self, topic: &[u8], properties: &[u8], body_bytes: usize) -> bool {
        RECORD_OVERHEAD_BYTES + self.properties_bytes(topic, properties) + body_bytes
            <= self.max_record_bytes
    }

    /// The longest delay with which a message outlasts the commit log's retention. `None`: any.
    pub(crate) fn max_retained_delay_ms(self) -> Option<i64> {
        let retained_ms = (self.retention_ms - RETENTION_MARGIN_MS).max(0);
        if self.roll_ms <= retained_ms { None } else { Some(retained_ms) }
    }

    /// The settings that decide [`Self::roll_ms`].
    pub(crate) fn roll_settings(self) -> &'static str {
        match self.is_rocksdb {
            true => "timerRocksDBRollIntervalHours plus timerRocksDBRollRangeHours",
            false => "timerRollWindowSlot times timerPrecisionMs",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first value of a setting counts.
    fn parse(settings: &str) -> Option<BrokerTimers> {
        let defaults = "timerPrecisionMs=1000 timerMaxDelaySec=9 timerRollWindowSlot=172800";
        let text = format!("{settings} {defaults}").replace(' ', "\n");
        BrokerTimers::parse(ConfigText(text.as_bytes()))
    }

    #[test]
    fn the_delivery_time_allows_for_the_step_of_the_timer_in_use() {
        for (settings, expected) in [
            ("timerRocksDBPrecisionMs=5000", 200),
            ("timerRocksDBEnable=true", 1_100),
            ("timerRocksDBEnable=true timerRocksDBPrecisionMs=5000", 5_100),
            ("timerRocksDBEnable=true timerRocksDBPrecisionMs=99", 1_100),
        ] {
            let timers = parse(&format!("timerPrecisionMs=100 {settings}")).unwrap();
            assert_eq!(timers.deliver_ms(0), expected, "{settings}");
        }
    }

    #[test]
    fn the_retention_limits_delays_unless_the_timer_rolls_sooner() {
        let hours = |hours: i64| Some(hours * HOUR_MS - RETENTION_MARGIN_MS);
        for (settings, expected) in [
            ("", None),
            ("fileReservedTime=48", hours(48)),
            ("fileReservedTime=6", hours(6)),
            ("fileReservedTime=6 timerPrecisionMs=100", None),
            ("fileReservedTime=0", Some(0)),
            ("timerRollWindowSlot=1", hours(72)),
            ("timerRocksDBEnable=true fileReservedTime=6", None),
            ("timerRocksDBEnable=true fileReservedTime=3", hours(3)),
            ("timerRocksDBEnable=true timerRocksDBRollRangeHours=71", hours(72)),
        ] {
            assert_eq!(parse(settings).unwrap().max_retained_delay_ms(), expected, "{settings}");
        }
    }

    #[test]
    fn a_broker_without_the_settings_has_no_timers() {
        assert_eq!(BrokerTimers::parse(ConfigText(b"brokerName=of-4.x")), None);
    }
}
