//! The open connections of the admin port, and the choice of one to close.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The time that a connection has for its next request before it may be closed. Otherwise the
/// request could meet the close, and its caller could not tell whether it had an effect.
const NEXT_REQUEST_GRACE: Duration = Duration::from_millis(250);
/// The same for a peer, whose pool reuses a connection for 2 s.
const PEER_GRACE: Duration = Duration::from_secs(3);
/// A faster request needs no eviction, because its response closes the connection or is a peer's.
const SLOW_REQUEST: Duration = Duration::from_secs(3);
/// Longer than the usual interval between scrapes.
const UNUSED_AFTER: Duration = Duration::from_secs(90);
/// The time that an evicted connection has to finish its request, and then to send the response.
const REQUEST_GRACE: Duration = Duration::from_secs(60);
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// Dropping it evicts all connections.
#[derive(Default)]
pub(super) struct Connections(Arc<Shared>);

#[derive(Default)]
struct Shared {
    open: Mutex<Slab<Arc<Usage>>>,
    closed: Notify,
}

struct Usage {
    /// The phase, and when it began.
    phase: watch::Sender<(Phase, Instant)>,
    evicted: CancellationToken,
    is_peer: AtomicBool,
}

/// The greatest is evicted first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The newest request ranks highest, to spare long-running ones.
    Busy(Reverse<Duration>),
    Idle(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No request has arrived yet.
    New,
    Handling,
    /// The last response may still be on its way.
    Idle,
}

/// One connection's entry, removed on drop.
pub(super) struct Connection {
    shared: Arc<Shared>,
    number: usize,
    usage: Arc<Usage>,
}

impl Connections {
    /// Includes evicted connections that have not closed yet.
    pub(super) fn count(&self) -> usize {
        self.0.open.lock().len()
    }

    pub(super) fn add(&self) -> Connection {
        let phase = watch::Sender::new((Phase::New, Instant::now()));
        let (evicted, is_peer) = Default::default();
        let usage = Arc::new(Usage { phase, evicted, is_peer });
        let number = self.0.open.lock().insert(Arc::clone(&usage));
        Connection { shared: Arc::clone(&self.0), number, usage }
    }

    /// Evicts the connection with the greatest [`Rank`]. Returns whether it evicted any.
    pub(super) fn evict_one(&self) -> bool {
        let open = self.0.open.lock();
        let now = Instant::now();
        let candidates = open.iter().filter(|(_, usage)| !usage.evicted.is_cancelled());
        let ranked = candidates.filter_map(|(_, usage)| Some((usage.rank(now)?, usage)));
        let Some((_, chosen)) = ranked.max_by(|a, b| a.0.cmp(&b.0)) else { return false };
        chosen.evicted.cancel();
        true
    }

    pub(super) fn evict_unused(&self) {
        let now = Instant::now();
        for (_, usage) in self.0.open.lock().iter() {
            if usage.rank(now) >= Some(Rank::Idle(UNUSED_AFTER)) {
                usage.evicted.cancel();
            }
        }
    }

    /// May also return for a connection that closed earlier.
    pub(super) async fn one_closed(&self) {
        self.0.closed.notified().await;
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        self.0.open.lock().iter().for_each(|(_, usage)| usage.evicted.cancel());
    }
}

impl Usage {
    /// `None` if the connection must not be evicted yet.
    fn rank(&self, now: Instant) -> Option<Rank> {
        let (phase, since) = *self.phase.borrow();
        let age = now.saturating_duration_since(since);
        let grace =
            if self.is_peer.load(Ordering::Relaxed) { PEER_GRACE } else { NEXT_REQUEST_GRACE };
        match phase {
            Phase::Handling if age >= SLOW_REQUEST => Some(Rank::Busy(Reverse(age))),
            Phase::New | Phase::Idle if age >= grace => Some(Rank::Idle(age)),
            _ => None,
        }
    }
}

impl Connection {
    pub(super) fn set_peer(&self) {
        self.usage.is_peer.store(true, Ordering::Relaxed);
    }

    /// The number of the port's open connections.
    pub(super) fn open_count(&self) -> impl Fn() -> usize + use<> {
        let shared = Arc::clone(&self.shared);
        move || shared.open.lock().len()
    }

    /// Marks the connection as busy until `handler` has produced its response.
    pub(super) fn track<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        let usage = Arc::clone(&self.usage);
        usage.phase.send_replace((Phase::Handling, Instant::now()));
        async move {
            let response = handler.await;
            usage.phase.send_replace((Phase::Idle, Instant::now()));
            response
        }
    }

    pub(super) async fn evicted(&self) {
        self.usage.evicted.cancelled().await;
    }

    /// Waits until an evicted connection has had enough time to close by itself.
    pub(super) async fn grace_expired(&self) {
        let mut phase = self.usage.phase.subscribe();
        if phase.borrow().0 == Phase::New {
            return;
        }
        let handled = async { drop(phase.wait_for(|(phase, _)| *phase == Phase::Idle).await) };
        if timeout(REQUEST_GRACE, handled).await.is_ok() {
            sleep(RESPONSE_GRACE).await;
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.open.lock().remove(self.number);
        self.shared.closed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn evicts_idle_connections_first_and_spares_those_just_opened_or_used() {
        let connections = Connections::default();
        let long_request = connections.add();
        let _long = long_request.track(pending::<()>());
        advance(SLOW_REQUEST).await;
        let [peer, silent, used, just_used, short_request] = [(); 5].map(|()| connections.add());
        peer.set_peer();
        peer.track(ready(())).await;
        advance(NEXT_REQUEST_GRACE).await;
        used.track(ready(())).await;
        advance(NEXT_REQUEST_GRACE).await;
        just_used.track(ready(())).await;
        let _short = short_request.track(pending::<()>());
        let _new = connections.add();
        for next in [&silent, &used, &long_request] {
            assert!(!next.usage.evicted.is_cancelled());
            assert!(connections.evict_one());
            assert!(next.usage.evicted.is_cancelled());
        }
        assert!(!connections.evict_one());
        drop(silent);
        assert_eq!(connections.count(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_that_had_a_request_gets_time_to_close() {
        let connections = Connections::default();
        let connection = connections.add();
        let grace = async || {
            let start = Instant::now();
            connection.grace_expired().await;
            start.elapsed()
        };
        assert_eq!(grace().await, Duration::ZERO);
        let request = connection.track(ready(()));
        assert_eq!(grace().await, REQUEST_GRACE);
        request.await;
        assert_eq!(grace().await, RESPONSE_GRACE);
    }

    #[tokio::test(start_paused = true)]
    async fn only_long_idle_connections_count_as_unused() {
        let connections = Connections::default();
        let [idle, recent] = [(); 2].map(|()| connections.add());
        advance(UNUSED_AFTER).await;
        recent.track(async {}).await;
        connections.evict_unused();
        let is_evicted = [idle, recent].map(|it| it.usage.evicted.is_cancelled());
        assert_eq!(is_evicted, [true, false]);
    }
}
