//! Deliveries to busy and slow brokers.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::{ManualClock, SystemClock};
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use tokio::time::advance;

use super::harness::{Harness, lane_config};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, ack_sends};
use crate::support::{FrozenTime, spin_until, with_timeout};

const SECOND: Duration = Duration::from_secs(1);
const BUSY: &str = "[TIMEOUT_CLEAN_QUEUE]broker busy, start flow control for a while";

/// A harness whose lane backoff never expires during a test.
async fn start_harness(broker: &ScriptedPeer) -> Harness {
    let hour = Duration::from_secs(3_600);
    let config = LaneConfig { pause: (hour, hour), ..lane_config() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    Harness::start_with(
        &[("a", broker.address())],
        &name_server,
        Arc::new(SystemClock::new()),
        config,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_accepted_message_wakes_all_lanes() {
    for reply in [Reply::code(2).remark(BUSY), Reply::code(14)] {
        let broker = ScriptedPeer::start(move |_| Act::Reply(reply.clone())).await;
        let harness = start_harness(&broker).await;
        let one_each = || (0..300).map(|n| harness.store.hold(&send(n, 0), "a", past())).collect();
        harness.make_due(one_each());
        let attempts = || harness.retries("busy") + harness.retries("unavailable");
        with_timeout("a failure of each lane", until(|| attempts() == 300)).await;
        harness.make_due(one_each());
        broker.script(ack_sends);
        harness.make_due(vec![harness.store.hold(&send(300, 0), "a", past())]);
        harness.store.until_completed(601).await;
        assert_eq!(attempts(), 300);
        harness.assert_idle(601).await;
    }
}

/// The broker is busy for one topic only. Each accepted message triggers at most two retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_busy_broker_gets_bounded_retries() {
    let broker = ScriptedPeer::start(|seen| match seen.ext("b").as_str() {
        "Busy" => Act::Reply(Reply::code(2).remark(BUSY)),
        _ => ack_sends(seen),
    })
    .await;
    let harness = start_harness(&broker).await;
    let busy =
        (0..500).map(|queue| harness.store.hold(&send_v2("Busy", queue, "", "x"), "a", past()));
    harness.make_due(busy.collect());
    with_timeout("a failure of each lane", until(|| harness.retries("busy") == 500)).await;
    for count in 1..=100 {
        harness.make_due(vec![harness.store.hold(&send(0, count), "a", past())]);
        harness.store.until_completed(count).await;
    }
    assert!((501..=700).contains(&harness.retries("busy")), "{}", harness.retries("busy"));
}

// === Slow responses ===

/// A broker on real sockets, with a clock that only the test advances.
struct PausedFixture {
    broker: ScriptedPeer,
    harness: Harness,
    clock: ManualClock,
    _time: FrozenTime,
}

impl PausedFixture {
    async fn start(script: impl Fn(&ReceivedRequest) -> Act + Send + Sync + 'static) -> Self {
        let _time = FrozenTime::new();
        let broker = ScriptedPeer::start(script).await;
        let name_server = ScriptedPeer::name_server("{}", "{}").await;
        let clock = ManualClock::new(1_000_000);
        let brokers = [("a", broker.address())];
        let harness =
            Harness::start_with(&brokers, &name_server, Arc::new(clock.clone()), lane_config());
        Self { broker, harness, clock, _time }
    }

    fn make_due(&self, queues: Range<i32>) {
        let hold = |queue| self.harness.store.hold(&send(queue, 0), "a", 999_000);
        self.harness.make_due(queues.map(hold).collect());
    }

    async fn advance_secs(&self, seconds: u32) {
        for _ in 0..seconds {
            self.clock.advance(SECOND);
            advance(SECOND).await;
        }
    }

    async fn until_completed(&self, count: usize) {
        spin_until("a completion", || self.harness.store.completed().len() == count).await;
    }
}

/// The broker waits 5 s for a hung slave on each request. The proxy must neither reconnect nor
/// retry, and must soon shorten the broker's request queue.
#[tokio::test(start_paused = true)]
async fn slow_slave_causes_no_retry_or_reconnect() {
    let fixture =
        PausedFixture::start(|seen| if seen.code() == 310 { Act::Never } else { ack_sends(seen) })
            .await;
    let (broker, harness) = (&fixture.broker, &fixture.harness);
    fixture.make_due(0..50);
    let mut queue_lengths = Vec::new();
    for answered in 0..50 {
        spin_until("a request", || broker.requests_of(310).len() > answered).await;
        fixture.advance_secs(5).await;
        let sent = broker.requests_of(310);
        queue_lengths.push(sent.len() - answered);
        broker.respond(&sent[answered], &Reply::code(12));
        fixture.until_completed(answered + 1).await;
    }
    assert_eq!(broker.requests_of(310).len(), 50, "no duplicates");
    assert_eq!(harness.retries("timeout") + harness.retries("closed"), 0);
    assert_eq!(broker.log().accepted, 1);
    assert!(queue_lengths.iter().all(|length| *length <= 18), "{queue_lengths:?}");
    assert!(queue_lengths[20..].iter().all(|length| *length <= 3), "{queue_lengths:?}");
}

#[tokio::test(start_paused = true)]
async fn send_is_retried_when_only_later_ones_get_responses() {
    let fixture = PausedFixture::start(|seen| match seen.ext("e").as_str() {
        "0" => Act::Never,
        _ => ack_sends(seen),
    })
    .await;
    fixture.make_due(0..1);
    let attempts =
        || fixture.broker.requests_of(310).iter().filter(|seen| seen.ext("e") == "0").count();
    spin_until("the first attempt", || attempts() == 1).await;
    for round in 1..=6 {
        fixture.advance_secs(9).await;
        fixture.make_due(round..round + 1);
        fixture.until_completed(round.try_into().unwrap()).await;
    }
    assert_eq!(attempts(), 1, "after 54 s");
    fixture.broker.script(ack_sends);
    fixture.advance_secs(7).await;
    // The lane backs off briefly before the retry.
    spin_until("a timeout", || fixture.harness.retries("timeout") == 1).await;
    fixture.advance_secs(1).await;
    fixture.until_completed(7).await;
    assert_eq!((attempts(), fixture.broker.log().accepted), (2, 1));
    assert_eq!(fixture.harness.metrics.dispatch_possible_duplicates.get(), 1);
}
