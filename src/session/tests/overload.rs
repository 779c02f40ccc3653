//! A flood of delayed sends while the store confirms none of them.

use super::*;
use crate::session::response_queue::MAX_PENDING_RESPONSES;
use crate::session::throttle::DEEP_COST;
use crate::util::slowdown::RequestTimeout;

/// Exceeds what the gate admits while nothing finishes, and the limit of a connection.
const FLOOD: usize = 6_000;
/// Longer than any request waits at the gate.
const LONG_WAIT: RequestTimeout = RequestTimeout::from_secs(2);

fn numbered_send(number: usize) -> Command {
    send(number as i32, "DELAY\u{1}2\u{2}", number.to_string().as_bytes())
}

fn number_of(hold: &Hold) -> usize {
    std::str::from_utf8(&hold.body).unwrap().parse().unwrap()
}

async fn skip_long_wait() {
    tokio::time::pause();
    tokio::time::advance(LONG_WAIT.get()).await;
    tokio::time::resume();
}

#[tokio::test]
async fn the_excess_is_rejected_with_nothing_stored_and_relaying_continues() {
    let mut harness = Harness::new().await;
    let (client, mut broker) = harness.connect_pair().await;
    let mut client = CommandReader::new(client);
    client.stream.write_all(&plain_send(-2, b"first")).await.unwrap();
    expect_bytes(&mut broker, &plain_send(-2, b"first")).await;
    let flood = Vec::from_iter((0..FLOOD).map(|number| numbered_send(number).encode()));
    client.stream.write_all(&flood.concat()).await.unwrap();
    client.stream.write_all(&plain_send(-1, b"last")).await.unwrap();
    expect_bytes(&mut broker, &plain_send(-1, b"last")).await;

    skip_long_wait().await;
    let (mut held, mut callbacks, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
    while held.len() + rejected.len() < FLOOD {
        tokio::select! {
            Some((hold, callback)) = harness.holds.recv() => {
                held.push(number_of(&hold));
                callbacks.push(callback);
            }
            response = client.next() => {
                assert_eq!(response.header.code, 2);
                assert!(response.remark().contains("nothing was stored"), "{response:?}");
                rejected.push(response.header.opaque as usize);
            }
        }
    }
    assert!(held.is_sorted() && !held.is_empty() && !rejected.is_empty());
    let mut all = [&held[..], &rejected].concat();
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..FLOOD));

    callbacks.into_iter().for_each(|callback| callback(Outcome::Held(TimerId(1))));
    for number in held {
        let response = client.next().await;
        assert_eq!((response.header.opaque as usize, response.header.code), (number, 0));
    }
    assert!(harness.holds.try_recv().is_err());
    assert_eq!(harness.budget.used(), 0);
}

#[tokio::test]
async fn a_bulk_sender_is_read_only_as_fast_as_it_is_served() {
    let mut harness = Harness::new().await;
    let (client, _broker) = harness.connect_pair().await;
    // A paused clock does not advance while a blocking task runs.
    tokio::time::pause();
    let (_stops_the_clock, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(120)));
    let (mut responses, mut requests) = client.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut tokio::io::sink()).await });
    let writer = tokio::spawn(async move {
        let sends = Vec::from_iter((0..FLOOD).map(|number| numbered_send(number).encode()));
        requests.write_all(&sends.concat()).await.unwrap();
        requests
    });
    for number in 0..FLOOD {
        let (hold, callback) = harness.next_hold().await;
        assert_eq!(number_of(&hold), number);
        tokio::task::yield_now().await;
        let admitted = harness.holds.len() + 1;
        assert!(harness.budget.used() <= (admitted + DEEP_COST) * 1_024);
        callback(Ok(TimerId(1)));
    }
    drop(writer.await.unwrap());
}

#[tokio::test]
async fn a_shutdown_waits_for_the_sends_of_a_client_that_has_disconnected() {
    const SENDS: usize = 1_000;
    let harness = Harness::new().await;
    let (mut client, mut broker) = harness.connect_pair().await;
    let burst = Vec::from_iter((0..SENDS).map(|number| oneway(numbered_send(number))));
    client.write_all(&burst.concat()).await.unwrap();
    drop(client);
    expect_closed(&mut broker).await;

    harness.stop.enter(crate::shutdown::Stage::Draining);
    with_timeout("the end of the sessions", harness.shared.ended()).await;
    assert_eq!(harness.holds.len(), SENDS);
}

#[tokio::test]
async fn one_way_sends_wait_with_their_connection_and_none_is_dropped() {
    let mut harness = Harness::new().await;
    let (mut client, mut broker) = harness.connect_pair().await;
    let writer = tokio::spawn(async move {
        let flood = Vec::from_iter((0..FLOOD).map(|number| oneway(numbered_send(number))));
        client.write_all(&flood.concat()).await.unwrap();
        client.write_all(&plain_send(-1, b"last")).await.unwrap();
        client
    });
    let limit_reached = async {
        while harness.budget.used() < MAX_PENDING_RESPONSES * 1_024 {
            tokio::task::yield_now().await;
        }
    };
    with_timeout("the limit of the connection", limit_reached).await;
    skip_long_wait().await;
    assert_eq!(harness.budget.used(), MAX_PENDING_RESPONSES * 1_024);

    for number in 0..FLOOD {
        let (hold, callback) = harness.next_hold().await;
        assert_eq!(number_of(&hold), number);
        callback(Ok(TimerId(1)));
    }
    expect_bytes(&mut broker, &plain_send(-1, b"last")).await;
    drop(writer.await.unwrap());
}
