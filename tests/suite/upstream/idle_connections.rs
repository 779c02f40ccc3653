//! Long idle periods, on a paused clock, behind a firewall that silently drops idle connections
//! before the broker would close them.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::upstream::UpstreamError;
use rocketmq_timer_proxy::upstream::client::{Client, Request, Silence};
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::time::{Instant, advance};

use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, ack_sends};
use crate::support::{FrozenTime, TEST_TIMEOUT, bytes, spin_until as until};

const KEEPALIVE: i32 = 46;
const SEND: i32 = 310;
/// The time limit for replacing a dead connection.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(40);
const STEP: Duration = Duration::from_secs(5);
const ROUNDS: usize = 20;

/// A broker behind a firewall.
struct FirewalledBroker {
    peer: ScriptedPeer,
    traffic: Arc<Mutex<Traffic>>,
    _time: FrozenTime,
}

/// Records which requests reached the broker and how many were lost.
#[derive(Debug, Default)]
struct Traffic {
    /// Connections that the firewall has dropped.
    dropped: HashSet<usize>,
    stored: Vec<String>,
    lost: usize,
}

// === impl FirewalledBroker ===

impl FirewalledBroker {
    async fn start(idle_timeout: Duration) -> Self {
        let time = FrozenTime::new();
        let traffic = Arc::new(Mutex::new(Traffic::default()));
        let shared = Arc::clone(&traffic);
        let peer =
            ScriptedPeer::start(move |seen| shared.lock().unwrap().handle(seen, idle_timeout))
                .await;
        Self { peer, traffic, _time: time }
    }

    fn lost(&self) -> usize {
        self.traffic.lock().unwrap().lost
    }

    fn stored(&self) -> Vec<String> {
        self.traffic.lock().unwrap().stored.clone()
    }
}

// === impl Traffic ===

impl Traffic {
    fn handle(&mut self, seen: &ReceivedRequest, idle_timeout: Duration) -> Act {
        if seen.idle >= idle_timeout {
            self.dropped.insert(seen.connection);
        }
        if self.dropped.contains(&seen.connection) {
            self.lost += 1;
            return Act::Never;
        }
        if seen.code() == SEND {
            self.stored.push(String::from_utf8_lossy(&seen.request.body).into_owned());
        }
        ack_sends(seen)
    }
}

/// Advances the clock by `idle` without sending, and lets each keepalive complete.
async fn stay_idle(idle: Duration, client: &Client, settings: &PoolSettings) {
    let limit = settings.keep_alive_after.unwrap();
    let end = Instant::now() + idle;
    while Instant::now() < end && client.is_open() {
        advance(STEP).await;
        let responded = || client.last_heard().elapsed() < limit || !client.is_open();
        until("the keepalive response", responded).await;
    }
}

fn message(body: &str) -> Command {
    Command::request(SEND, &[], bytes(body))
}

#[tokio::test(start_paused = true)]
async fn keepalive_preserves_idle_connection() {
    let broker = FirewalledBroker::start(Duration::from_secs(60)).await;
    let settings = PoolSettings::brokers();
    let pool = Pool::new(settings.clone(), Metrics::new(), ConnectOptions::default());
    let first = pool.client(&broker.peer.address()).await.unwrap();
    let mut sent = Vec::new();
    for idle in [130, 300, 3600] {
        for round in 0..ROUNDS {
            stay_idle(Duration::from_secs(idle), &first, &settings).await;
            let body = format!("{round} after {idle} s");
            let client = pool.client(&broker.peer.address()).await.unwrap();
            let response = client.request(message(&body), TEST_TIMEOUT).await;
            assert_eq!(response.map(|response| response.header.code).ok(), Some(0), "{body}");
            sent.push(body);
        }
    }
    assert_eq!(broker.stored(), sent);
    assert_eq!((broker.peer.log().accepted, broker.lost()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn dropped_connection_is_replaced_before_next_send() {
    let broker = FirewalledBroker::start(Duration::from_secs(20)).await;
    let settings = PoolSettings::brokers();
    let keep_alive_after = settings.keep_alive_after.unwrap();
    let keep_alive_within = settings.keep_alive_within;
    let pool = Pool::new(settings, Metrics::new(), ConnectOptions::default());
    for round in 0..ROUNDS {
        let client = pool.client(&broker.peer.address()).await.unwrap();
        let since = client.last_heard();
        advance(keep_alive_after).await;
        until("a keepalive", || broker.peer.own_requests_of(KEEPALIVE).len() == round + 1).await;
        advance(keep_alive_within).await;
        until("the dropped connection to close", || !client.is_open()).await;
        assert!(since.elapsed() <= REPLACE_TIMEOUT);
        until("another connection", || broker.peer.log().accepted == round + 2).await;
        let client = pool.client(&broker.peer.address()).await.unwrap();
        client.request(message(&round.to_string()), TEST_TIMEOUT).await.unwrap();
    }
    let sent: Vec<_> = (0..ROUNDS).map(|round| round.to_string()).collect();
    assert_eq!(broker.stored(), sent);
    assert_eq!(broker.lost(), ROUNDS, "only keepalives are lost");
}

#[tokio::test(start_paused = true)]
async fn send_on_dropped_connection_times_out_once() {
    let broker = FirewalledBroker::start(Duration::from_secs(20)).await;
    let pool = Pool::new(PoolSettings::brokers(), Metrics::new(), ConnectOptions::default());
    let timeout = Duration::from_secs(3);
    let client = pool.client(&broker.peer.address()).await.unwrap();
    advance(Duration::from_secs(25)).await;
    let first = tokio::spawn(async move { client.request(message("m"), timeout).await });
    until("the lost message", || broker.lost() == 1).await;
    advance(timeout).await;
    until("the first attempt to time out", || first.is_finished()).await;
    let outcome = first.await.unwrap();
    assert!(matches!(outcome, Err(UpstreamError::Timeout { .. })), "{outcome:?}");
    let client = pool.client(&broker.peer.address()).await.unwrap();
    client.request(message("m"), timeout).await.unwrap();
    assert_eq!((broker.stored(), broker.peer.log().accepted), (vec!["m".to_owned()], 2));
}

/// A busy broker responds slowly. It only counts as down if it sends nothing at all.
#[tokio::test(start_paused = true)]
async fn other_responses_extend_the_timeout() {
    const LATE: i32 = 310;
    let broker = FirewalledBroker::start(Duration::MAX).await;
    broker.peer.script(|seen| if seen.code() == LATE { Act::Never } else { ack_sends(seen) });
    let client = Client::connect(&broker.peer.address(), TEST_TIMEOUT, &ConnectOptions::default())
        .await
        .unwrap();
    let (timeout, max_wait) = (Duration::from_secs(10), Duration::from_secs(60));
    let spawn_request = |body| {
        let (client, request) = (client.clone(), Request::Command(message(body)));
        tokio::spawn(async move {
            client.start(request, timeout, Silence::Ends).await?.answer_in_turn(max_wait).await
        })
    };
    let first = spawn_request("first");
    until("the first request", || broker.peer.requests_of(LATE).len() == 1).await;
    for _ in 0..5 {
        advance(Duration::from_secs(9)).await;
        let other = Command::request(KEEPALIVE, &[], bytes(""));
        client.request(other, timeout).await.unwrap();
    }
    assert!(!first.is_finished() && client.is_open());
    broker.peer.respond(&broker.peer.requests_of(LATE)[0], &Reply::stored(0, 0));
    until("the first response", || first.is_finished()).await;
    assert_eq!(first.await.unwrap().unwrap().header.code, 0);

    let second = spawn_request("second");
    until("the second request", || broker.peer.requests_of(LATE).len() == 2).await;
    advance(timeout).await;
    until("the second request to time out", || second.is_finished()).await;
    assert!(matches!(second.await.unwrap(), Err(UpstreamError::Timeout { .. })));
    assert!(!client.is_open());
}
