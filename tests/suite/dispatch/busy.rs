//! Deliveries to busy and slow brokers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::{ManualClock, SystemClock};
use rocketmq_timer_proxy::dispatch::lane::Pace;
use tokio::time::advance;

use super::harness::{Rig, pace};
use super::{past, send, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen, stores};
use crate::support::{soon, stands};

const SECOND: Duration = Duration::from_secs(1);
const BUSY: &str = "[TIMEOUT_CLEAN_QUEUE]broker busy, start flow control for a while";

/// A harness whose lane backoff never expires during a test.
async fn rig(broker: &ScriptedPeer) -> Rig {
    let hour = Duration::from_secs(3_600);
    let pace = Pace { pause: (hour, hour), ..pace() };
    let name_server = ScriptedPeer::name_server("{}", "{}").await;
    Rig::start_with(&[("a", broker.address())], &name_server, Arc::new(SystemClock::new()), pace)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_message_that_is_taken_again_wakes_all_lanes() {
    for answer in [Reply::code(2).remark(BUSY), Reply::code(14)] {
        let broker = ScriptedPeer::start(move |_| Act::Reply(answer.clone())).await;
        let rig = rig(&broker).await;
        let one_each = || (0..300).map(|n| rig.shelf.hold(&send(n, 0), "a", past())).collect();
        rig.fall_due(one_each());
        let tries = || rig.retries("busy") + rig.retries("unavailable");
        soon("a failure of each lane", until(|| tries() == 300)).await;
        rig.fall_due(one_each());
        broker.script(stores);
        rig.fall_due(vec![rig.shelf.hold(&send(300, 0), "a", past())]);
        rig.shelf.until_completed(601).await;
        assert_eq!(tries(), 300);
        rig.assert_idle(601);
    }
}

/// The broker is busy for one topic only. Each accepted message triggers at most two retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_is_half_busy_is_not_stormed() {
    let broker = ScriptedPeer::start(|seen| match seen.ext("b").as_str() {
        "Busy" => Act::Reply(Reply::code(2).remark(BUSY)),
        _ => stores(seen),
    })
    .await;
    let rig = rig(&broker).await;
    let busy = (0..500).map(|queue| rig.shelf.hold(&send_v2("Busy", queue, "", "x"), "a", past()));
    rig.fall_due(busy.collect());
    soon("a failure of each lane", until(|| rig.retries("busy") == 500)).await;
    for count in 1..=100 {
        rig.fall_due(vec![rig.shelf.hold(&send(0, count), "a", past())]);
        rig.shelf.until_completed(count).await;
    }
    assert!((501..=700).contains(&rig.retries("busy")), "{}", rig.retries("busy"));
}

// === Slow responses ===

/// A broker on real sockets, with a clock that only the test advances.
struct Still {
    broker: ScriptedPeer,
    rig: Rig,
    clock: ManualClock,
    /// Keeps a blocking task alive, which stops the paused clock from advancing by itself.
    _clock: mpsc::Sender<()>,
}

impl Still {
    async fn start(script: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> Self {
        let (_clock, held) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv().is_err());
        let broker = ScriptedPeer::start(script).await;
        let name_server = ScriptedPeer::name_server("{}", "{}").await;
        let clock = ManualClock::new(1_000_000);
        let brokers = [("a", broker.address())];
        let rig = Rig::start_with(&brokers, &name_server, Arc::new(clock.clone()), pace());
        Self { broker, rig, clock, _clock }
    }

    fn fall_due(&self, queues: Range<i32>) {
        let hold = |queue| self.rig.shelf.hold(&send(queue, 0), "a", 999_000);
        self.rig.fall_due(queues.map(hold).collect());
    }

    async fn pass(&self, seconds: u32) {
        for _ in 0..seconds {
            self.clock.advance(SECOND);
            advance(SECOND).await;
        }
    }

    async fn until_completed(&self, count: usize) {
        stands("a completion", || self.rig.shelf.completed().len() == count).await;
    }
}

/// The broker waits 5 s for a hung slave on each request. The proxy must neither reconnect nor
/// retry, and must soon shorten the broker's request queue.
#[tokio::test(start_paused = true)]
async fn a_broker_that_waits_for_its_slave_with_each_request_is_waited_for() {
    let still =
        Still::start(|seen| if seen.code() == 310 { Act::Never } else { stores(seen) }).await;
    let (broker, rig) = (&still.broker, &still.rig);
    still.fall_due(0..50);
    let mut lines = Vec::new();
    for answered in 0..50 {
        stands("a request", || broker.requests_of(310).len() > answered).await;
        still.pass(5).await;
        let sent = broker.requests_of(310);
        lines.push(sent.len() - answered);
        broker.answer(&sent[answered], &Reply::code(12));
        still.until_completed(answered + 1).await;
    }
    assert_eq!(broker.requests_of(310).len(), 50, "no duplicates");
    assert_eq!(rig.retries("timeout") + rig.retries("closed"), 0);
    assert_eq!(broker.log().accepted, 1);
    assert!(lines.iter().all(|line| *line <= 18), "{lines:?}");
    assert!(lines[20..].iter().all(|line| *line <= 3), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn a_message_whose_answer_is_passed_by_others_is_sent_again() {
    let still = Still::start(|seen| match seen.ext("e").as_str() {
        "0" => Act::Never,
        _ => stores(seen),
    })
    .await;
    still.fall_due(0..1);
    let tries = || still.broker.requests_of(310).iter().filter(|seen| seen.ext("e") == "0").count();
    stands("the first attempt", || tries() == 1).await;
    for round in 1..=6 {
        still.pass(9).await;
        still.fall_due(round..round + 1);
        still.until_completed(round.try_into().unwrap()).await;
    }
    assert_eq!(tries(), 1, "after 54 s");
    still.broker.script(stores);
    still.pass(7).await;
    // The lane backs off briefly before the retry.
    stands("a timeout", || still.rig.retries("timeout") == 1).await;
    still.pass(1).await;
    still.until_completed(7).await;
    assert_eq!((tries(), still.broker.log().accepted), (2, 1));
    assert_eq!(still.rig.metrics.dispatch_possible_duplicates.get(), 1);
}
