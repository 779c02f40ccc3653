//! Slows a bulk sender down: a connection with a deep pipeline for one topic, and no other traffic.
//!
//! Such a sender writes as fast as it is read, so reading ahead would only get its requests rejected.
//! Any other connection is read while its requests wait at the request gate.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::overload::WaitingRequest;
use crate::sync::Mutex;
use crate::util::slowdown::RequestTimeout;

/// A pipeline is deep if its waiting requests have this cost.
pub(super) const DEEP_COST: usize = 512;
/// An older request shows that its sender cannot slow down. It can still wait at the gate and finish
/// before its client's timeout.
const MAX_AGE: RequestTimeout = RequestTimeout::from_millis(1_800);
/// A connection is not throttled for this long after a sign that it is no bulk sender.
const EXEMPT_PERIOD: RequestTimeout = RequestTimeout::from_secs(10);
/// Two deep pipelines within this time count as a flood.
const CONCURRENT_PERIOD: RequestTimeout = RequestTimeout::from_secs(1);

/// Decides whether one connection is read.
pub(super) struct Throttle {
    client: SocketAddr,
    state: Mutex<State>,
    /// Changes only while `state` is locked.
    is_paused: AtomicBool,
    resumed: Notify,
}

#[derive(Default)]
struct State {
    /// Of the connection's requests that wait at the gate.
    waiting_cost: usize,
    /// The hash of the topic of the last of them.
    topic: Option<u64>,
    exempt_until: Option<Instant>,
}

/// The connection that has most recently had a deep pipeline at a broker's port, and when.
#[derive(Debug, Default)]
pub(super) struct LastDeepPipeline(Mutex<Option<(SocketAddr, Instant)>>);

impl Throttle {
    pub(super) fn new(client: SocketAddr) -> Self {
        let (state, is_paused, resumed) = Default::default();
        Self { client, state, is_paused, resumed }
    }

    /// Waits until the next request may be read.
    pub(super) async fn ready(&self) {
        while self.is_paused.load(Ordering::Acquire) {
            self.resumed.notified().await;
        }
    }

    /// Records a request that does not pass the gate, and that throttling would delay.
    pub(super) fn on_other_traffic(&self, now: Instant) {
        self.state.lock().exempt(now);
    }

    /// Keeps a flood from being throttled again while it lasts.
    pub(super) fn on_rejection(&self, now: Instant) {
        let mut state = self.state.lock();
        if state.is_exempt(now) {
            state.exempt(now);
        }
    }

    pub(super) fn on_wait(&self, request: &WaitingRequest, port: &LastDeepPipeline, now: Instant) {
        let mut state = self.state.lock();
        state.waiting_cost += request.cost;
        let topic = xxh3_64(&request.topic);
        let has_other_topic = state.topic.replace(topic).is_some_and(|last| last != topic);
        let is_late = request.age.is_none_or(|age| age > MAX_AGE.get());
        let is_deep = state.waiting_cost >= DEEP_COST;
        let is_one_of_several = is_deep && !port.record_and_is_alone(self.client, now);
        if has_other_topic || is_late || is_one_of_several {
            state.exempt(now);
        }
        self.is_paused.store(is_deep && !state.is_exempt(now), Ordering::Release);
    }

    pub(super) fn on_wait_end(&self, cost: usize) {
        let mut state = self.state.lock();
        state.waiting_cost -= cost;
        if state.waiting_cost <= DEEP_COST / 2 && self.is_paused.swap(false, Ordering::AcqRel) {
            self.resumed.notify_one();
        }
    }
}

impl State {
    fn exempt(&mut self, now: Instant) {
        self.exempt_until = Some(now + EXEMPT_PERIOD.get());
    }

    fn is_exempt(&self, now: Instant) -> bool {
        self.exempt_until.is_some_and(|until| now < until)
    }
}

impl LastDeepPipeline {
    fn record_and_is_alone(&self, client: SocketAddr, now: Instant) -> bool {
        let last = self.0.lock().replace((client, now));
        last.is_none_or(|(other, at)| other == client || now >= at + CONCURRENT_PERIOD.get())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use crate::overload::RequestKind;

    fn deep() -> WaitingRequest {
        let (topic, client, age) = ("a".into(), "10.0.0.1".into(), Some(Duration::ZERO));
        WaitingRequest { topic, client, kind: RequestKind::Hold, cost: DEEP_COST, bytes: 0, age }
    }

    fn connection(port: u16) -> Throttle {
        Throttle::new(([10, 0, 0, 1], port).into())
    }

    fn is_read(throttle: &Throttle) -> bool {
        throttle.ready().now_or_never().is_some()
    }

    #[test]
    fn a_deep_pipeline_is_read_again_when_half_of_it_has_started() {
        let (throttle, port, now) = (connection(1), Default::default(), Instant::now());
        throttle.on_wait(&WaitingRequest { cost: DEEP_COST - 1, ..deep() }, &port, now);
        assert!(is_read(&throttle));
        throttle.on_rejection(now);
        throttle.on_wait(&WaitingRequest { cost: 1, ..deep() }, &port, now);
        throttle.on_wait_end(DEEP_COST / 2 - 1);
        assert!(!is_read(&throttle));
        throttle.on_wait_end(1);
        assert!(is_read(&throttle));
    }

    #[test]
    fn any_other_connection_is_read_until_its_rejections_have_ended() {
        let signs: [fn(&Throttle, &LastDeepPipeline, Instant); 5] = [
            |it, _, now| it.on_other_traffic(now),
            |it, port, now| it.on_wait(&WaitingRequest { topic: "b".into(), ..deep() }, port, now),
            |it, port, now| it.on_wait(&WaitingRequest { age: None, ..deep() }, port, now),
            |it, port, now| {
                it.on_wait(&WaitingRequest { age: Some(2 * MAX_AGE.get()), ..deep() }, port, now)
            },
            |_, port, now| connection(2).on_wait(&deep(), port, now),
        ];
        for (number, sign) in signs.into_iter().enumerate() {
            let (throttle, port, start) = (connection(1), Default::default(), Instant::now());
            let is_read_at = |now| {
                throttle.on_wait(&deep(), &port, now);
                is_read(&throttle)
            };
            sign(&throttle, &port, start);
            assert!(is_read_at(start), "{number}");
            let period = EXEMPT_PERIOD.get();
            throttle.on_rejection(start + period / 2);
            assert!(is_read_at(start + period), "{number}");
            assert!(!is_read_at(start + 2 * period), "{number}");
        }
    }
}
