//! Brokers that reject, disconnect, stall and recover. No held message is lost, no client gets
//! another client's response, and a fault on one connection does not affect the others.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, is_from_proxy, until};
use crate::support::client::{RawClient, send_v2};
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer, without_acl};
use crate::support::with_timeout;

const PULL: i32 = 11;

/// Builds `count` sends across eight queues, with due times spread over 5 s from `START + 1 s`.
fn spread_sends(count: usize) -> Vec<Command> {
    let due = |n: usize| START + 1_000 + i64::try_from(n * 5_000 / count).unwrap();
    let queue = |n: usize| i32::try_from(n % 8).unwrap();
    let send = |n| {
        let properties = format!("UNIQ_KEY\u{1}{n}\u{2}__STARTDELIVERTIME\u{1}{}", due(n));
        send_v2("Orders", queue(n), &properties, n.to_string())
    };
    (0..count).map(send).collect()
}

fn make_request(code: i32, body: impl Into<Bytes>) -> Command {
    Command::request(code, &[("topic", "Orders")], body.into())
}

/// The outcomes of delivery attempts, as seen by the broker.
#[derive(Default)]
struct AttemptLog {
    total: usize,
    rejected: u64,
    busy: u64,
    disconnects: u64,
    /// How often each body was stored.
    stored: HashMap<String, usize>,
    /// The minimum of the pending gauge minus the number of unacknowledged messages.
    margin: Option<i64>,
}

/// Of the first `faults` attempts, rejects every 7th, reports busy for every 11th and, if
/// `disconnect` is set, closes the connection on every 13th.
async fn failing_broker(
    attempts: &Arc<Mutex<AttemptLog>>,
    disconnect: bool,
    faults: usize,
) -> ScriptedPeer {
    let attempts = Arc::clone(attempts);
    ScriptedPeer::start(move |seen| {
        if seen.code() != 310 {
            return Act::Reply(Reply::code(0));
        }
        let mut attempts = attempts.lock().unwrap();
        attempts.total += 1;
        match attempts.total {
            n if n > faults => {}
            n if disconnect && n % 13 == 0 => {
                attempts.disconnects += 1;
                return Act::Close;
            }
            n if n % 11 == 0 => {
                attempts.busy += 1;
                return Act::Reply(Reply::code(2).remark("[OVERLOAD]"));
            }
            n if n % 7 == 0 => {
                attempts.rejected += 1;
                return Act::Reply(Reply::code(1).remark("no idea"));
            }
            _ => {}
        }
        *attempts.stored.entry(body_of(seen)).or_default() += 1;
        Act::Reply(Reply::stored(0, 0))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_deliveries_are_retried_and_counted() {
    const COUNT: usize = 3_000;
    let attempts = Arc::<Mutex<AttemptLog>>::default();
    let broker = failing_broker(&attempts, false, COUNT).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold_all(&mut client, spread_sends(COUNT)).await;
    for second in 1..=6 {
        clock.set(START + second * 1_000);
    }
    proxy.delivered(COUNT).await;
    proxy.pending(0).await;
    let attempts = std::mem::take(&mut *attempts.lock().unwrap());
    assert_eq!(attempts.stored.len(), COUNT);
    assert!(attempts.stored.values().all(|times| *times == 1), "a message was stored twice");
    assert!(attempts.rejected > 200 && attempts.busy > 200);
    let counted = [proxy.retries("refused"), proxy.retries("busy")];
    assert_eq!(counted, [attempts.rejected, attempts.busy]);
    assert_eq!(attempts.total as u64, COUNT as u64 + attempts.rejected + attempts.busy);
    assert_eq!(proxy.metrics.dispatch_parked.get(), 0);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnects_between_rejections_lose_no_messages() {
    const COUNT: usize = 3_000;
    let attempts = Arc::<Mutex<AttemptLog>>::default();
    let broker = failing_broker(&attempts, true, COUNT).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold_all(&mut client, spread_sends(COUNT)).await;
    clock.set(START + 6_000);
    proxy.delivered(COUNT).await;
    proxy.pending(0).await;
    let attempts = std::mem::take(&mut *attempts.lock().unwrap());
    assert_eq!(attempts.stored.len(), COUNT);
    assert!(attempts.disconnects > 100, "{} disconnects", attempts.disconnects);
    // A disconnect can lose a response, so the broker's counts are upper bounds.
    assert!((1..=attempts.rejected).contains(&proxy.retries("refused")));
    assert!((1..=attempts.busy).contains(&proxy.retries("busy")));
    assert!(proxy.retries("closed") >= attempts.disconnects);
    drop(client);
    proxy.stop().await;
}

/// The broker is down, then unresponsive, then healthy. Every message stays pending until it is
/// acknowledged, and all are delivered without a proxy restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_all_after_broker_is_down_then_unresponsive() {
    const COUNT: usize = 1_500;
    let attempts: Arc<Mutex<AttemptLog>> = Arc::default();
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&relay.address(), clock.clone()).await;
    broker.script({
        let (attempts, pending) = (Arc::clone(&attempts), proxy.metrics.store_pending.clone());
        move |seen| {
            if seen.bodies().is_empty() {
                return Act::Reply(Reply::code(0));
            }
            let mut attempts = attempts.lock().unwrap();
            let unconfirmed = i64::try_from(COUNT - attempts.stored.len()).unwrap();
            let margin = pending.get() - unconfirmed;
            attempts.margin = Some(attempts.margin.unwrap_or(margin).min(margin));
            *attempts.stored.entry(body_of(seen)).or_default() += 1;
            Act::Reply(Reply::stored(0, 0))
        }
    });
    let mut client = proxy.client().await;
    hold_all(&mut client, spread_sends(COUNT)).await;
    let overdue = &proxy.metrics.dispatch_overdue;
    let pending = || proxy.metrics.store_pending.get();
    let all = i64::try_from(COUNT).unwrap();

    relay.set(Fault::Refuse).await;
    client.expect_reset().await;
    // While the broker is down, the proxy rejects connections to its port.
    RawClient::expect_refused(proxy.port_of("broker-a", 0)).await;
    clock.set(START + 2_000);
    until("refused connections", || proxy.retries("connect") >= 8).await;
    assert!(overdue.get() > 200 && pending() == all);

    relay.set(Fault::BlackHole).await;
    clock.set(START + 4_000);
    // The broker does not say who it is, so the attempts of all eight queues time out unsent.
    let has_timed_out = async {
        while !proxy.get("/api/v1/status").await.1.contains("no response from") {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    with_timeout("a timeout", has_timed_out).await;
    assert!(overdue.get() > 800 && pending() == all);
    assert_eq!(proxy.metrics.dispatch_delivered.get(), 0);

    // Close the black-holed connection to discard partially sent requests.
    relay.set(Fault::Refuse).await;
    relay.set(Fault::Pass).await;
    clock.set(START + 6_000);
    proxy.delivered(COUNT).await;
    proxy.pending(0).await;
    let attempts = std::mem::take(&mut *attempts.lock().unwrap());
    assert_eq!(attempts.stored.len(), COUNT);
    assert!(attempts.stored.values().all(|times| *times == 1));
    // Each queue stays in order, however often its first message was retried individually.
    let mut queues: HashMap<String, Vec<usize>> = HashMap::new();
    for seen in broker.requests_of(310) {
        queues.entry(seen.ext("e")).or_default().push(body_of(&seen).parse().unwrap());
    }
    assert!(queues.len() == 8 && queues.values().all(|numbers| numbers.is_sorted()), "{queues:?}");
    assert!(
        attempts.margin.unwrap() >= 0,
        "the pending gauge fell below the unacknowledged count: {:?}",
        attempts.margin
    );
    proxy.stop().await;
}

/// A duplicate response or an unknown opaque completes no message. A slow response still does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unmatched_delivery_responses_are_dropped_and_counted() {
    let broker = ScriptedPeer::start(|seen| {
        let stored = Reply::stored(0, 0);
        match body_of(seen).as_str() {
            "twice" => Act::Twice(stored),
            "stray" => Act::UnknownOpaqueFirst(stored),
            "late" => Act::Never,
            _ => Act::Reply(stored),
        }
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let send = |queue, body: &'static str| send_v2("Orders", queue, "TIMER_DELAY_MS\u{1}5", body);
    hold_all(&mut client, vec![send(0, "late"), send(1, "twice"), send(2, "stray")]).await;
    clock.advance(5);
    let seen = broker.until_requests(310, 3).await;
    until("two deliveries", || proxy.metrics.dispatch_delivered.get() == 2).await;
    let unmatched = &proxy.metrics.upstream_late_answers;
    until("two unmatched responses", || unmatched.get() == 2).await;
    proxy.pending(1).await;
    let late = seen.iter().find(|seen| body_of(seen) == "late").unwrap();
    broker.respond(late, &Reply::stored(0, 0));
    proxy.delivered(3).await;
    proxy.pending(0).await;
    assert_eq!(broker.requests().len(), 3);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_delivery_when_connection_breaks_at_any_point() {
    let tries: Arc<Mutex<HashMap<String, usize>>> = Arc::default();
    let broker = ScriptedPeer::start({
        let tries = Arc::clone(&tries);
        move |seen| {
            let mut tries = tries.lock().unwrap();
            let tries = tries.entry(body_of(seen)).or_default();
            *tries += 1;
            let stored = Reply::stored(0, 0);
            match (body_of(seen).as_str(), *tries) {
                ("close", 1) => Act::Close,
                ("reset", 1) => Act::Reset,
                ("half close", 1) => Act::HalfThenClose(stored),
                ("half reset", 1) => Act::HalfThenReset(stored),
                ("no frame", 1) => Act::Raw(Bytes::from_static(b"HTTP/1.1 400 Bad Request\r\n")),
                ("no header", 1) => Act::Raw(Bytes::from_static(b"\0\0\0\x08\0\0\0\x04nope")),
                _ => Act::Reply(stored),
            }
        }
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let faults = ["close", "reset", "half close", "half reset", "no frame", "no header"];
    for (n, fault) in (1..).zip(faults) {
        let properties = "TIMER_DELAY_MS\u{1}5";
        hold_all(&mut client, vec![send_v2("Orders", 0, properties, fault)]).await;
        clock.advance(5);
        proxy.delivered(n).await;
        assert_eq!(tries.lock().unwrap()[fault], 2, "{fault}");
        assert_eq!(proxy.retries("closed"), n as u64, "{fault}");
    }
    proxy.pending(0).await;
    drop(client);
    proxy.stop().await;
}

/// Twenty connections each have fifty requests in flight, with the same opaque values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_fault_closes_only_its_own_connection() {
    const CLIENTS: usize = 20;
    const IN_FLIGHT: i32 = 50;
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&relay.address(), clock.clone()).await;
    let faults: [fn() -> Act; 6] = [
        || Act::Close,
        || Act::Reset,
        || Act::HalfThenClose(Reply::body(vec![7; 100_000])),
        || Act::HalfThenReset(Reply::body(vec![7; 100_000])),
        || Act::Twice(Reply::body("now")),
        || Act::UnknownOpaqueFirst(Reply::body("now")),
    ];
    let mut pulled = 0;
    for (round, fault) in faults.into_iter().enumerate() {
        broker.script(move |seen| match seen.code() {
            99 => fault(),
            _ => Act::Never,
        });
        let mut clients = Vec::new();
        for n in 0..CLIENTS {
            let mut client = proxy.client().await;
            for opaque in 0..IN_FLIGHT {
                client.send(make_request(PULL, format!("{round}/{n}/{opaque}")), opaque).await;
            }
            clients.push(client);
        }
        pulled += CLIENTS * IN_FLIGHT as usize;
        let pulls = broker.until_requests(PULL, pulled).await;
        let (faulted, healthy) = clients.split_at_mut(CLIENTS / 2);
        for client in &mut *faulted {
            client.send(make_request(99, "now"), IN_FLIGHT).await;
            if round < 4 {
                // As on a direct connection, whether the fault is before or during the response.
                client.expect_reset().await;
                continue;
            }
            let (first, second) = match round {
                4 => (IN_FLIGHT, IN_FLIGHT),
                _ => (IN_FLIGHT + 1_000_000_007, IN_FLIGHT),
            };
            assert_eq!(client.response(first).await.body, "now");
            assert_eq!(client.response(second).await.body, "now");
        }
        // Respond late and in reverse order.
        for seen in pulls[pulled - CLIENTS * IN_FLIGHT as usize..].iter().rev() {
            broker.respond(seen, &Reply::body(seen.request.body.clone()));
        }
        let open_clients = if round < 4 { healthy } else { &mut clients[..] };
        let offset = if round < 4 { CLIENTS / 2 } else { 0 };
        for (n, client) in (offset..).zip(open_clients) {
            for opaque in 0..IN_FLIGHT {
                assert_eq!(client.response(opaque).await.body, format!("{round}/{n}/{opaque}"));
            }
        }
        drop(clients);
        broker.until("only the proxy's own connections to remain", |log| log.open == 2).await;
        let upstreams: HashSet<_> = pulls.iter().map(|seen| seen.connection).collect();
        assert_eq!(upstreams.len(), (round + 1) * CLIENTS, "one upstream connection per client");
        until("the sessions to close", || proxy.metrics.session_open.get() == 0).await;
    }
    broker.script(|_| Act::Reply(Reply::code(0)));
    assert_fails_fast_while_broker_is_down(&proxy, &relay).await;
    proxy.stop().await;
}

/// Clients fail immediately while the broker is down, and can connect again once it recovers.
async fn assert_fails_fast_while_broker_is_down(proxy: &Proxy, relay: &FaultRelay) {
    let port = proxy.port_of("broker-a", 0);
    let mut open = proxy.client().await;
    open.call(make_request(34, ""), 1).await;
    relay.set(Fault::Refuse).await;
    open.expect_reset().await;
    for _ in 0..20 {
        RawClient::expect_refused(port).await;
    }
    relay.set(Fault::Pass).await;
    RawClient::connect_when_open(port).await.call(make_request(34, ""), 1).await;
}

/// Local and relayed responses use the same opaque on several connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_opaques_from_different_clients_are_not_mixed_up() {
    let broker = ScriptedPeer::start(without_acl(|_| Act::Never)).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(proxy.client().await);
    }
    for (n, client) in (0..).zip(&mut clients) {
        // Sends from odd clients are held. Even clients wait for the broker, with the same opaque.
        let delay = if n % 2 == 1 { "\u{2}DELAY\u{1}18" } else { "" };
        let send = send_v2("Orders", n, &format!("UNIQ_KEY\u{1}{n}{delay}"), n.to_string());
        client.send(send, 7).await;
        client.send(make_request(PULL, n.to_string()), 8).await;
    }
    let mut waiting = broker.until_requests(PULL, 8).await;
    waiting.extend(broker.until_requests(310, 4).await);
    waiting.reverse();
    for seen in &waiting {
        broker.respond(
            seen,
            &Reply::stored(seen.ext("e").parse().unwrap_or(0), 5).with("to", &body_of(seen)),
        );
    }
    let mut ids = Vec::new();
    for (n, client) in (0..).zip(&mut clients) {
        let ext = |response: &Command, key: &str| {
            response.header.ext.get(key).map(|v| String::from_utf8(v.to_vec()).unwrap())
        };
        let (sent, pulled) = (client.response(7).await, client.response(8).await);
        assert_eq!(ext(&pulled, "to"), Some(n.to_string()));
        assert_eq!(ext(&sent, "queueId"), Some(n.to_string()));
        assert_eq!(is_from_proxy(&sent), n % 2 == 1);
        let to = (n % 2 == 0).then(|| n.to_string());
        assert_eq!(ext(&sent, "to"), to);
        ids.extend(ext(&sent, "msgId").filter(|_| n % 2 == 1));
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 4, "held messages must have distinct ids");
    drop(clients);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_requests_reach_their_client_and_block_nothing() {
    const BROKER_REQUEST_CODES: [i32; 5] = [39, 40, 220, 307, 309];
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut clients: [RawClient; 2] = [proxy.client().await, proxy.client().await];
    // One request per client identifies its upstream connection.
    for (n, client) in (0..).zip(&mut clients) {
        client.call(make_request(34, format!("client {n}")), 1).await;
    }
    let upstream_of = |n: usize| {
        let requests = broker.requests();
        requests.iter().find(|seen| body_of(seen) == format!("client {n}")).unwrap().connection
    };
    let upstreams = [upstream_of(0), upstream_of(1)];
    let send = send_v2("Orders", 0, "DELAY\u{1}1", "held");
    hold_all(&mut clients[0], vec![send]).await;
    clock.advance(1_000);
    let own = broker.until_requests(310, 1).await[0].connection;
    assert!(!upstreams.contains(&own), "delivered on a client's connection");
    for connection in [upstreams[0], own] {
        for (opaque, code) in (1..).zip(BROKER_REQUEST_CODES) {
            let mut request = make_request(code, format!("to {connection}"));
            request.header.opaque = opaque;
            broker.push(connection, &request);
        }
    }
    // The proxy's own connection has no client, so the proxy rejects all five requests.
    let log = broker.until("five rejections", |log| log.responses.len() == 5).await;
    let rejections: Vec<_> =
        log.responses.iter().map(|a| (a.header.code, a.header.opaque)).collect();
    assert_eq!(rejections, [(3, 1), (3, 2), (3, 3), (3, 4), (3, 5)]);
    // The client does not respond, but its connection still works, even with the same opaques.
    for opaque in 1..=5 {
        assert_eq!(clients[0].call(make_request(34, ""), opaque).await.header.code, 0);
        assert_eq!(clients[1].call(make_request(34, ""), opaque).await.header.code, 0);
    }
    let got: Vec<_> = clients[0].pushed.iter().map(|request| request.header.code).collect();
    assert_eq!(got, BROKER_REQUEST_CODES);
    assert!(clients[0].pushed.iter().all(|request| request.body == format!("to {}", upstreams[0])));
    assert!(clients[1].pushed.is_empty());
    assert_eq!(broker.log().responses.len(), 5);
    // Deliveries continue on the same connection.
    hold_all(&mut clients[1], vec![send_v2("Orders", 0, "DELAY\u{1}1", "held")]).await;
    clock.advance(1_000);
    assert_eq!(broker.until_requests(310, 2).await[1].connection, own);
    proxy.pending(0).await;
    drop(clients);
    proxy.stop().await;
}
