//! Generates each message deterministically from the seed and its number, so that the sender, the
//! broker and the ledger need not store its contents.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use rocketmq_timer_proxy::clock::EpochMs;
use rocketmq_timer_proxy::remoting::command::Command;

use crate::support::client::{send_v1, send_v2};

/// The longest delay of the kinds with millisecond precision.
const AHEAD_MAX_MS: i64 = 4_000;
const BODY_MAX: usize = 1_500;

/// The delay property that a message uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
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
pub(crate) struct Plan {
    seed: u64,
    pub(crate) number: u64,
    pub(crate) kind: Kind,
    ahead_ms: i64,
    /// The test's wall clock just before the send.
    pub(crate) sent_ms: EpochMs,
}

impl Plan {
    /// Generates message `number` with a random delay.
    pub(crate) fn new(seed: u64, number: u64, now_ms: EpochMs) -> Self {
        let mut dice = dice(seed, number, 0);
        let kind = match dice.random_range(0..100) {
            0..15 => Kind::Plain,
            15..65 => Kind::StartDeliverTime,
            65..75 => Kind::TimerDeliverMs,
            75..90 => Kind::TimerDelayMs,
            90..95 => Kind::TimerDelaySec,
            _ => Kind::Level1,
        };
        let ahead_ms = match kind {
            Kind::Plain => 0,
            Kind::Level1 => 1_000,
            Kind::TimerDelaySec => 1_000 * dice.random_range(1..=3),
            // One in four delays is shorter than a restart.
            _ if dice.random_ratio(1, 4) => dice.random_range(1..=200),
            _ => dice.random_range(1..=AHEAD_MAX_MS),
        };
        Self { seed, number, kind, ahead_ms, sent_ms: now_ms }
    }

    /// Generates message `number` with a fixed due time.
    pub(crate) fn due_at(seed: u64, number: u64, now_ms: EpochMs, due_ms: EpochMs) -> Self {
        let (kind, ahead_ms) = (Kind::StartDeliverTime, due_ms - now_ms);
        Self { seed, number, kind, ahead_ms, sent_ms: now_ms }
    }

    /// The earliest time at which a broker may receive the message. A relative delay starts on
    /// arrival at the proxy, which is no earlier than the send.
    pub(crate) fn due_ms(&self) -> EpochMs {
        self.sent_ms + self.ahead_ms
    }

    pub(crate) fn key(&self) -> String {
        format!("{:016X}{:016X}", self.seed, self.number)
    }

    /// Extracts the message number from a key that was generated with this seed.
    pub(crate) fn number_in(seed: u64, key: &str) -> Option<u64> {
        let number = key.strip_prefix(&format!("{seed:016X}"))?;
        u64::from_str_radix(number, 16).ok().filter(|_| number.len() == 16)
    }

    /// The request that the client sends.
    pub(crate) fn sent(&self) -> Command {
        self.command(true, None)
    }

    /// The request that the broker must receive: `DUE_TIMESTAMP` replaces a relative delay, and
    /// nothing else changes.
    pub(crate) fn delivered(&self, due_ms: EpochMs) -> Command {
        let stays =
            matches!(self.kind, Kind::Plain | Kind::StartDeliverTime | Kind::TimerDeliverMs);
        self.command(stays, (!stays).then_some(due_ms))
    }

    /// Like [`Self::delivered`], for a batch. The delay level is kept, as it has no effect there.
    pub(crate) fn delivered_in_batch(&self, due_ms: EpochMs) -> Command {
        if self.kind == Kind::Level1 { self.sent() } else { self.delivered(due_ms) }
    }

    fn command(&self, with_delay: bool, was_due_ms: Option<EpochMs>) -> Command {
        let mut dice = dice(self.seed, self.number, 1);
        let mut entries = vec![
            format!("UNIQ_KEY\u{1}{}", self.key()),
            "WAIT\u{1}true".to_owned(),
            format!("KEYS\u{1}order-{} é", self.number % 1_000),
            "TAGS\u{1}a||b".to_owned(),
        ];
        let place = dice.random_range(0..=entries.len());
        if let Some(delay) = self.delay().filter(|_| with_delay) {
            entries.insert(place, delay);
        }
        let mut properties = entries.join("\u{2}");
        if dice.random() {
            properties.push('\u{2}');
        }
        if let Some(due_ms) = was_due_ms {
            let between = if properties.ends_with('\u{2}') { "" } else { "\u{2}" };
            properties.push_str(&format!("{between}DUE_TIMESTAMP\u{1}{due_ms}\u{2}"));
        }
        let mut body = vec![0; dice.random_range(0..=BODY_MAX)];
        dice.fill_bytes(&mut body);
        let (topic, queue) =
            (["Orders", "Carts"][dice.random_range(0..2)], dice.random_range(0..4));
        match dice.random() {
            true => send_v2(topic, queue, &properties, Bytes::from(body)),
            false => send_v1(topic, queue, &properties, Bytes::from(body)),
        }
    }

    fn delay(&self) -> Option<String> {
        let (name, value) = match self.kind {
            Kind::Plain => return None,
            Kind::StartDeliverTime => ("__STARTDELIVERTIME", self.due_ms()),
            Kind::TimerDeliverMs => ("TIMER_DELIVER_MS", self.due_ms()),
            Kind::TimerDelayMs => ("TIMER_DELAY_MS", self.ahead_ms),
            Kind::TimerDelaySec => ("TIMER_DELAY_SEC", self.ahead_ms / 1_000),
            Kind::Level1 => ("DELAY", 1),
        };
        Some(format!("{name}\u{1}{value}"))
    }
}

fn dice(seed: u64, number: u64, stream: u64) -> StdRng {
    StdRng::seed_from_u64(seed ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ stream)
}
