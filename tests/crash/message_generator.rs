//! Generates each message deterministically from the seed and its number, so that the sender, the
//! broker and the ledger need not store its contents.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use rocketmq_timer_proxy::clock::EpochMs;
use rocketmq_timer_proxy::remoting::command::Command;

use crate::support::client::{send_v1, send_v2};

/// The longest delay of the kinds with millisecond precision.
const MAX_DELAY_MS: i64 = 4_000;
const MAX_BODY_BYTES: usize = 1_500;
pub(crate) const TOPICS: [&str; 2] = ["Orders", "Carts"];

/// The delay property that a message uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DelayKind {
    Plain,
    StartDeliverTime,
    TimerDeliverMs,
    TimerDelayMs,
    TimerDelaySec,
    /// Level 1 of the default delay levels: 1 s.
    Level1,
}

/// The parameters from which a message is generated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MessagePlan {
    seed: u64,
    pub(crate) number: u64,
    pub(crate) kind: DelayKind,
    delay_ms: i64,
    /// The test's wall clock just before the send.
    pub(crate) sent_ms: EpochMs,
}

impl MessagePlan {
    /// Generates message `number` with a random delay.
    pub(crate) fn new(seed: u64, number: u64, now_ms: EpochMs) -> Self {
        let mut rng = seeded_rng(seed, number, 0);
        let kind = match rng.random_range(0..100) {
            0..15 => DelayKind::Plain,
            15..65 => DelayKind::StartDeliverTime,
            65..75 => DelayKind::TimerDeliverMs,
            75..90 => DelayKind::TimerDelayMs,
            90..95 => DelayKind::TimerDelaySec,
            _ => DelayKind::Level1,
        };
        let delay_ms = match kind {
            DelayKind::Plain => 0,
            DelayKind::Level1 => 1_000,
            DelayKind::TimerDelaySec => 1_000 * rng.random_range(1..=3),
            // One in four delays is shorter than a restart.
            _ if rng.random_ratio(1, 4) => rng.random_range(1..=200),
            _ => rng.random_range(1..=MAX_DELAY_MS),
        };
        Self { seed, number, kind, delay_ms, sent_ms: now_ms }
    }

    /// Generates message `number` with a fixed due time.
    pub(crate) fn due_at(seed: u64, number: u64, now_ms: EpochMs, due_ms: EpochMs) -> Self {
        let (kind, delay_ms) = (DelayKind::StartDeliverTime, due_ms - now_ms);
        Self { seed, number, kind, delay_ms, sent_ms: now_ms }
    }

    /// Generates message `number` with a fixed relative delay.
    pub(crate) fn delayed_by(seed: u64, number: u64, now_ms: EpochMs, delay_ms: i64) -> Self {
        Self { seed, number, kind: DelayKind::TimerDelayMs, delay_ms, sent_ms: now_ms }
    }

    /// The earliest time at which a broker may receive the message. A relative delay starts on
    /// arrival at the proxy, which is no earlier than the send.
    pub(crate) fn due_ms(&self) -> EpochMs {
        self.sent_ms + self.delay_ms
    }

    pub(crate) fn key(&self) -> String {
        format!("{:016X}{:016X}", self.seed, self.number)
    }

    /// Extracts the message number from a key that was generated with this seed.
    pub(crate) fn parse_number(seed: u64, key: &str) -> Option<u64> {
        let number = key.strip_prefix(&format!("{seed:016X}"))?;
        u64::from_str_radix(number, 16).ok().filter(|_| number.len() == 16)
    }

    /// The request that the client sends.
    pub(crate) fn request(&self) -> Command {
        self.command(true, None)
    }

    /// The request that the broker must receive: `DUE_TIMESTAMP` replaces a relative delay, and
    /// nothing else changes.
    pub(crate) fn delivered(&self, due_ms: EpochMs) -> Command {
        let keeps_delay = matches!(
            self.kind,
            DelayKind::Plain | DelayKind::StartDeliverTime | DelayKind::TimerDeliverMs
        );
        self.command(keeps_delay, (!keeps_delay).then_some(due_ms))
    }

    /// Like [`Self::delivered`], for a batch. The delay level is kept, as it has no effect there.
    pub(crate) fn delivered_in_batch(&self, due_ms: EpochMs) -> Command {
        if self.kind == DelayKind::Level1 { self.request() } else { self.delivered(due_ms) }
    }

    fn command(&self, with_delay: bool, due_timestamp: Option<EpochMs>) -> Command {
        let mut rng = seeded_rng(self.seed, self.number, 1);
        let mut entries = vec![
            format!("UNIQ_KEY\u{1}{}", self.key()),
            "WAIT\u{1}true".to_owned(),
            format!("KEYS\u{1}order-{} é", self.number % 1_000),
            "TAGS\u{1}a||b".to_owned(),
        ];
        let position = rng.random_range(0..=entries.len());
        if let Some(delay) = self.delay_property().filter(|_| with_delay) {
            entries.insert(position, delay);
        }
        let mut properties = entries.join("\u{2}");
        if rng.random() {
            properties.push('\u{2}');
        }
        if let Some(due_ms) = due_timestamp {
            let separator = if properties.ends_with('\u{2}') { "" } else { "\u{2}" };
            properties.push_str(&format!("{separator}DUE_TIMESTAMP\u{1}{due_ms}\u{2}"));
        }
        let mut body = vec![0; rng.random_range(0..=MAX_BODY_BYTES)];
        rng.fill_bytes(&mut body);
        let (topic, queue) = (TOPICS[rng.random_range(0..2)], rng.random_range(0..4));
        match rng.random() {
            true => send_v2(topic, queue, &properties, Bytes::from(body)),
            false => send_v1(topic, queue, &properties, Bytes::from(body)),
        }
    }

    fn delay_property(&self) -> Option<String> {
        let (name, value) = match self.kind {
            DelayKind::Plain => return None,
            DelayKind::StartDeliverTime => ("__STARTDELIVERTIME", self.due_ms()),
            DelayKind::TimerDeliverMs => ("TIMER_DELIVER_MS", self.due_ms()),
            DelayKind::TimerDelayMs => ("TIMER_DELAY_MS", self.delay_ms),
            DelayKind::TimerDelaySec => ("TIMER_DELAY_SEC", self.delay_ms / 1_000),
            DelayKind::Level1 => ("DELAY", 1),
        };
        Some(format!("{name}\u{1}{value}"))
    }
}

fn seeded_rng(seed: u64, number: u64, stream: u64) -> StdRng {
    StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ stream)
}
