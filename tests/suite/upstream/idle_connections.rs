//! Long idle periods, on a paused clock, behind a firewall that silently drops idle connections
//! before the broker would close them.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::upstream::UpstreamError;
use rocketmq_timer_proxy::upstream::client::{Client, Request, Silence};
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::time::{Instant, advance};

use crate::support::peer::{Act, Reply, ScriptedPeer, Seen, stores};
use crate::support::{PATIENCE, bytes, stands as until};

const SIGN_OF_LIFE: i32 = 28;
const SEND: i32 = 310;
/// The time limit for replacing a dead connection.
const REPLACED_WITHIN: Duration = Duration::from_secs(40);
const STEP: Duration = Duration::from_secs(5);
const ROUNDS: usize = 20;

/// A broker behind a firewall.
struct Guarded {
    peer: ScriptedPeer,
    traffic: Arc<Mutex<Traffic>>,
    /// Keeps a blocking task alive, which stops the paused clock from auto-advancing. The sockets
    /// are real, so tokio would otherwise treat data in transit as idle time.
    _clock: mpsc::Sender<()>,
}

/// Records which requests reached the broker and how many were lost.
#[derive(Debug, Default)]
struct Traffic {
    /// Connections that the firewall has dropped.
    forgotten: HashSet<usize>,
    stored: Vec<String>,
    lost: usize,
}

// === impl FirewalledBroker ===

impl Guarded {
    async fn start(forgets_after: Duration) -> Self {
        let (clock, held) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv().is_err());
        let traffic = Arc::new(Mutex::new(Traffic::default()));
        let passing = Arc::clone(&traffic);
        let peer =
            ScriptedPeer::start(move |seen| passing.lock().unwrap().pass(seen, forgets_after))
                .await;
        Self { peer, traffic, _clock: clock }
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
    fn pass(&mut self, seen: &Seen, forgets_after: Duration) -> Act {
        if seen.silent >= forgets_after {
            self.forgotten.insert(seen.connection);
        }
        if self.forgotten.contains(&seen.connection) {
            self.lost += 1;
            return Act::Never;
        }
        if seen.code() == SEND {
            self.stored.push(String::from_utf8_lossy(&seen.request.body).into_owned());
        }
        stores(seen)
    }
}

/// Advances the clock by `idle` without sending, and lets each keepalive complete.
async fn pass(silence: Duration, client: &Client, settings: &PoolSettings) {
    let limit = settings.keep_alive_after.unwrap();
    let end = Instant::now() + silence;
    while Instant::now() < end && client.is_open() {
        advance(STEP).await;
        let heard = || client.last_heard().elapsed() < limit || !client.is_open();
        until("the keepalive response", heard).await;
    }
}

fn message(body: &str) -> Command {
    Command::request(SEND, &[], bytes(body))
}

#[tokio::test(start_paused = true)]
async fn no_silence_of_ours_is_long_enough_to_lose_the_connection() {
    let broker = Guarded::start(Duration::from_secs(60)).await;
    let settings = PoolSettings::brokers();
    let pool = Pool::new(settings.clone(), Metrics::new());
    let first = pool.client(&broker.peer.address()).await.unwrap();
    let mut sent = Vec::new();
    for silence in [130, 300, 3600] {
        for round in 0..ROUNDS {
            pass(Duration::from_secs(silence), &first, &settings).await;
            let body = format!("{round} after {silence} s");
            let client = pool.client(&broker.peer.address()).await.unwrap();
            let answer = client.request(message(&body), PATIENCE).await;
            assert_eq!(answer.map(|answer| answer.header.code).ok(), Some(0), "{body}");
            sent.push(body);
        }
    }
    assert_eq!(broker.stored(), sent);
    assert_eq!((broker.peer.log().accepted, broker.lost()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_flow_is_replaced_before_anything_is_sent_on_it() {
    let broker = Guarded::start(Duration::from_secs(20)).await;
    let settings = PoolSettings::brokers();
    let keep_alive_after = settings.keep_alive_after.unwrap();
    let keep_alive_within = settings.keep_alive_within;
    let pool = Pool::new(settings, Metrics::new());
    for round in 0..ROUNDS {
        let client = pool.client(&broker.peer.address()).await.unwrap();
        let since = client.last_heard();
        advance(keep_alive_after).await;
        until("a keepalive", || broker.peer.requests_of(SIGN_OF_LIFE).len() == round + 1).await;
        advance(keep_alive_within).await;
        until("the dropped connection to close", || !client.is_open()).await;
        assert!(since.elapsed() <= REPLACED_WITHIN);
        until("another connection", || broker.peer.log().accepted == round + 2).await;
        let client = pool.client(&broker.peer.address()).await.unwrap();
        client.request(message(&round.to_string()), PATIENCE).await.unwrap();
    }
    let sent: Vec<_> = (0..ROUNDS).map(|round| round.to_string()).collect();
    assert_eq!(broker.stored(), sent);
    assert_eq!(broker.lost(), ROUNDS, "only keepalives are lost");
}

#[tokio::test(start_paused = true)]
async fn what_is_sent_on_a_forgotten_flow_is_lost_once_and_known_to_be() {
    let broker = Guarded::start(Duration::from_secs(20)).await;
    let pool = Pool::new(PoolSettings::brokers(), Metrics::new());
    let within = Duration::from_secs(3);
    let client = pool.client(&broker.peer.address()).await.unwrap();
    advance(Duration::from_secs(25)).await;
    let first = tokio::spawn(async move { client.request(message("m"), within).await });
    until("the lost message", || broker.lost() == 1).await;
    advance(within).await;
    until("the first attempt to time out", || first.is_finished()).await;
    let outcome = first.await.unwrap();
    assert!(matches!(outcome, Err(UpstreamError::Timeout { .. })), "{outcome:?}");
    let client = pool.client(&broker.peer.address()).await.unwrap();
    client.request(message("m"), within).await.unwrap();
    assert_eq!((broker.stored(), broker.peer.log().accepted), (vec!["m".to_owned()], 2));
}

/// A busy broker responds slowly. It only counts as down if it sends nothing at all.
#[tokio::test(start_paused = true)]
async fn an_answer_is_waited_for_while_others_come() {
    const LATE: i32 = 310;
    let broker = Guarded::start(Duration::MAX).await;
    broker.peer.script(|seen| if seen.code() == LATE { Act::Never } else { stores(seen) });
    let client = Client::connect(&broker.peer.address(), PATIENCE, &Metrics::new()).await.unwrap();
    let (within, most) = (Duration::from_secs(10), Duration::from_secs(60));
    let ask = |body| {
        let (client, request) = (client.clone(), Request::Command(message(body)));
        tokio::spawn(async move {
            client.start(request, within, Silence::Ends).await?.answer_in_turn(most).await
        })
    };
    let first = ask("first");
    until("the first request", || broker.peer.requests_of(LATE).len() == 1).await;
    for _ in 0..5 {
        advance(Duration::from_secs(9)).await;
        let other = Command::request(SIGN_OF_LIFE, &[], bytes(""));
        client.request(other, within).await.unwrap();
    }
    assert!(!first.is_finished() && client.is_open());
    broker.peer.answer(&broker.peer.requests_of(LATE)[0], &Reply::stored(0, 0));
    until("the first response", || first.is_finished()).await;
    assert_eq!(first.await.unwrap().unwrap().header.code, 0);

    let second = ask("second");
    until("the second request", || broker.peer.requests_of(LATE).len() == 2).await;
    advance(within).await;
    until("the second request to time out", || second.is_finished()).await;
    assert!(matches!(second.await.unwrap(), Err(UpstreamError::Timeout { .. })));
    assert!(!client.is_open());
}
