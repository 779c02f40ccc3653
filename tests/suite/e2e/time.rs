//! Delivery timing. No message is early or waits behind a later one, even if the clock jumps.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{
    Proxy, RecordingBroker, START, TestClock, body_of, due_of, hold_all, is_from_proxy,
};
use crate::support::client::{send_v1, send_v2};
use crate::support::peer::ScriptedPeer;

const ABSOLUTE: [&str; 2] = ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"];

fn delayed(kind: &str, value: EpochMs, due: EpochMs) -> Command {
    send_v2("Orders", 0, &format!("{kind}\u{1}{value}"), format!("{due}:{kind}={value}"))
}

fn due_at(due: EpochMs) -> Command {
    delayed(ABSOLUTE[usize::from(due % 2 == 0)], due, due)
}

/// Steps the clock through the due times, and checks that exactly the due messages are delivered.
struct ClockStepper<'a> {
    clock: &'a TestClock,
    proxy: &'a Proxy,
    broker: &'a RecordingBroker,
    pending: BTreeMap<EpochMs, usize>,
    delivered: usize,
}

impl<'a> ClockStepper<'a> {
    fn new(clock: &'a TestClock, proxy: &'a Proxy, broker: &'a RecordingBroker) -> Self {
        Self { clock, proxy, broker, pending: BTreeMap::new(), delivered: broker.count() }
    }

    fn expect(&mut self, sends: &[Command]) {
        for send in sends {
            let body = std::str::from_utf8(&send.body).unwrap();
            *self.pending.entry(due_of(body)).or_default() += 1;
        }
    }

    async fn advance_to(&mut self, now: EpochMs) {
        self.clock.set(now);
        let later = self.pending.split_off(&(now + 1));
        self.delivered += std::mem::replace(&mut self.pending, later).values().sum::<usize>();
        self.proxy.delivered(self.delivered).await;
        assert_eq!(self.broker.count(), self.delivered, "at {now}");
    }

    async fn finish(mut self) {
        while let Some(next) = self.pending.keys().next().copied() {
            self.advance_to(next).await;
        }
        self.broker.bodies();
        self.proxy.pending(0).await;
    }
}

// === Millisecond precision ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_delivered_early_near_slot_boundaries() {
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    // Messages arrive just before, on and just after a boundary.
    for (round, offset) in (0..).zip([-1, 0, 1]) {
        clock.set(START + round * 100_000 + offset);
        let now = clock.now();
        let mut sends = Vec::new();
        for second in [1, 2, 3, 10, 60] {
            let boundary = START + round * 100_000 + second * 1_000;
            // Also cover the moment at which a slot is prepared, shortly before it opens.
            let around = (-3..=3).chain(-202..=-198);
            sends.extend(around.map(|ms| due_at(boundary + ms)));
        }
        let ms = [1, 2, 3, 999, 1_000, 1_001, 1_998, 1_999, 2_000, 2_001];
        sends.extend(ms.map(|ms| delayed("TIMER_DELAY_MS", ms, now + ms)));
        sends.extend([1, 2, 10].map(|s| delayed("TIMER_DELAY_SEC", s, now + s * 1_000)));
        let levels = [(1, 1_000), (2, 5_000), (3, 10_000)];
        sends.extend(levels.map(|(level, ms)| delayed("DELAY", level, now + ms)));
        // Add a message due 1 ms before each one. Its delivery proves that the proxy read the clock
        // at that time and did not release the later message.
        let due = |send: &Command| due_of(std::str::from_utf8(&send.body).unwrap());
        let dues: Vec<_> = sends.iter().map(due).collect();
        sends.extend(dues.into_iter().filter(|due| due - 1 > now).map(|due| due_at(due - 1)));
        sends.shuffle(&mut StdRng::seed_from_u64(7));
        let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
        stepper.expect(&sends);
        hold_all(&mut client, sends).await;
        stepper.advance_to(now).await;
        stepper.finish().await;
    }
    drop(client);
    proxy.stop().await;
}

/// Whether it is held or relayed, the message must not need another clock tick.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_due_on_arrival_is_delivered_immediately() {
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let mut held = 0;
    for n in 0..200 {
        // In every second round, the clock advances while the send is in flight.
        let due = clock.now() + n % 2;
        client.send(due_at(due), 0).await;
        if n % 4 == 3 {
            tokio::task::yield_now().await;
        }
        clock.set(due);
        let response = client.response(0).await;
        assert_eq!(response.header.code, 0);
        held += usize::from(is_from_proxy(&response));
        broker.peer.until_requests(310, usize::try_from(n + 1).unwrap()).await;
    }
    broker.bodies();
    assert!(held <= 100, "{held} held");
    assert_eq!(count(&proxy.metrics.intercept_relayed, "past"), 200 - held as u64);
    proxy.delivered(held).await;
    proxy.pending(0).await;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_delivered_early_on_the_system_clock() {
    let clock = SystemClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), SystemClock::new()).await;
    let mut client = proxy.client().await;
    let now = clock.wall_ms();
    let second = (now / 1_000 + 2) * 1_000;
    let boundaries = (-3..=3).map(|ms| due_at(second + ms));
    let spread = (0..100).map(|n| due_at(second - 500 + n * 10));
    let sends: Vec<_> = boundaries.chain(spread).collect();
    let total = sends.len();
    hold_all(&mut client, sends).await;
    for seen in broker.until_requests(310, total).await {
        let due = due_of(&body_of(&seen));
        assert!(due <= seen.at_ms, "due at {due}, arrived at {}", seen.at_ms);
    }
    // The shortest possible delay. The disk commit may take longer than that.
    for n in 0..100 {
        let before = clock.wall_ms();
        client.call(send_v2("Orders", 0, "TIMER_DELAY_MS\u{1}1", "x"), 0).await;
        let seen = broker.until_requests(310, total + n + 1).await.pop().unwrap();
        assert!(before < seen.at_ms, "sent at {before}, arrived at {}", seen.at_ms);
    }
    proxy.delivered(total + 100).await;
    drop(client);
    proxy.stop().await;
}

// === Start of a relative delay ===

/// The producer's clock is 7 s behind. The delay starts when the frame's last byte arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relative_delays_count_from_arrival_by_the_proxys_clock() {
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let born = (START - 7_000).to_string();
    let arrival = START + 400;
    let mut sends = vec![due_at(arrival + 9_999)];
    for (kind, value) in [("DELAY", 3), ("TIMER_DELAY_SEC", 10), ("TIMER_DELAY_MS", 10_000)] {
        let body = format!("{}:{kind}", arrival + 10_000);
        let properties = format!("{kind}\u{1}{value}");
        sends.push(send_v1("Orders", 0, &properties, body.clone()));
        sends.push(send_v2("Orders", 0, &properties, body));
    }
    for (opaque, send) in (0..).zip(&sends) {
        let mut send = send.clone();
        send.header.opaque = opaque;
        let key = if send.header.code == 10 { "bornTimestamp" } else { "g" };
        send.header.ext.set(key.into(), born.clone().into());
        let wire = send.encode();
        let (first, rest) = wire.split_at(wire.len() - 1);
        clock.set(START);
        client.send_bytes(first).await;
        clock.set(arrival);
        client.send_bytes(rest).await;
        let response = client.response(opaque).await;
        assert!(response.header.code == 0 && is_from_proxy(&response));
    }
    let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
    stepper.expect(&sends);
    stepper.advance_to(arrival + 9_998).await;
    stepper.advance_to(arrival + 9_999).await;
    stepper.finish().await;
    for seen in broker.peer.requests() {
        let key = if seen.code() == 10 { "bornTimestamp" } else { "g" };
        assert_eq!(seen.ext(key), born);
    }
    drop(client);
    proxy.stop().await;
}

// === Ordering ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_in_due_order_when_sent_in_reverse() {
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let sends: Vec<_> = (0..1_000).rev().map(|n| due_at(START + 1_000 + n * 3)).collect();
    let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    stepper.finish().await;
    assert!(broker.bodies().is_sorted());
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_waits_for_one_that_is_due_later() {
    let mut random = StdRng::seed_from_u64(crate::support::seed::seed());
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
    // Hold new messages while earlier ones become due.
    for round in 0..5 {
        let now = clock.now();
        let sends: Vec<_> =
            (0..200).map(|_| due_at(now + random.random_range(1..60_000))).collect();
        stepper.expect(&sends);
        hold_all(&mut client, sends).await;
        for _ in 0..40 {
            stepper.advance_to(clock.now() + random.random_range(0..300)).await;
        }
        assert!(stepper.delivered < (round + 1) * 200, "the rounds do not overlap");
    }
    stepper.finish().await;
    let in_order = broker.bodies();
    assert!(in_order.is_sorted_by_key(|body| due_of(body)), "out of order");
    // The first message is due an hour after the others in its queue.
    let now = clock.now();
    let mut sends = vec![due_at(now + 3_600_000)];
    sends.extend((0..10).map(|_| delayed("TIMER_DELAY_SEC", 1, now + 1_000)));
    let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    stepper.advance_to(now + 999).await;
    stepper.advance_to(now + 1_000).await;
    assert_eq!(stepper.delivered, 1_010);
    stepper.finish().await;
    drop(client);
    proxy.stop().await;
}

// === Clock jumps ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_backward_and_forward_clock_jumps() {
    const HOUR: EpochMs = 3_600_000;
    const DAY: EpochMs = 24 * HOUR;
    let clock = TestClock::new();
    let broker = RecordingBroker::start(&clock).await;
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let mut stepper = ClockStepper::new(&clock, &proxy, &broker);
    let sends: Vec<_> =
        [10, 10_000, 2 * HOUR, 10 * DAY, 365 * DAY].map(|ms| due_at(START + ms)).into();
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    stepper.advance_to(START + 10).await;
    // One hour back: held messages keep their due times, and new delays start at the new time.
    let now = START + 10 - HOUR;
    stepper.advance_to(now).await;
    let sends = vec![
        delayed("TIMER_DELAY_MS", 5, now + 5),
        delayed("DELAY", 1, now + 1_000),
        due_at(now + 4),
    ];
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    for due in [now + 3, now + 4, now + 5, now + 999, now + 1_000] {
        stepper.advance_to(due).await;
    }
    stepper.advance_to(START + 9_999).await;
    assert_eq!(stepper.delivered, 4);
    stepper.advance_to(START + 10_000).await;
    assert_eq!(stepper.delivered, 5);
    // Five years forward: everything is due at once.
    let now = START + 5 * 365 * DAY;
    stepper.advance_to(now).await;
    assert_eq!(stepper.delivered, 8);
    let sends = vec![delayed("TIMER_DELAY_SEC", 1, now + 1_000), due_at(now + 999)];
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    stepper.advance_to(now + 998).await;
    stepper.advance_to(now + 999).await;
    stepper.advance_to(now + 1_000).await;
    // Back at the original time, delivery works normally.
    let sends = vec![delayed("TIMER_DELAY_SEC", 1, START + 1_000), due_at(START + 999)];
    stepper.advance_to(START).await;
    stepper.expect(&sends);
    hold_all(&mut client, sends).await;
    stepper.advance_to(START + 998).await;
    stepper.finish().await;
    assert_eq!(broker.bodies().len(), 12);
    drop(client);
    proxy.stop().await;
}
