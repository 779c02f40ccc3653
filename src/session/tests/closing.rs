//! How sessions close: disconnects, timeouts and graceful shutdown.

use tokio::time::Instant;

use super::*;
use crate::namesrv::endpoints::{EndpointListener, NewEndpoint};
use crate::shutdown::Stage;

#[tokio::test]
async fn an_orderly_close_is_passed_on_to_the_broker_and_becomes_a_reset_for_the_client() {
    let rig = Rig::new().await;
    let (mut client, mut broker) = rig.pair().await;
    client.write_all(&plain(1, b"last words")).await.unwrap();
    drop(client);
    expect(&mut broker, &plain(1, b"last words")).await;
    assert_eq!(broker.read(&mut [0]).await.unwrap(), 0);
    let (mut client, mut broker) = rig.pair().await;
    broker.write_all(&plain(2, b"last words")).await.unwrap();
    drop(broker);
    expect(&mut client, &plain(2, b"last words")).await;
    expect_reset(&mut client).await;
}

#[tokio::test]
async fn a_reset_is_passed_on_both_ways() {
    let rig = Rig::new().await;
    let (client, mut broker) = running(&rig).await;
    client.set_zero_linger().unwrap();
    drop(client);
    let err = broker.read(&mut [0]).await.unwrap_err();
    assert_eq!(err.kind(), ErrorKind::ConnectionReset);
    let (mut client, broker) = running(&rig).await;
    broker.set_zero_linger().unwrap();
    drop(broker);
    let err = client.read(&mut [0]).await.unwrap_err();
    assert_eq!(err.kind(), ErrorKind::ConnectionReset);
}

/// Connects a client and relays one frame, so that its session is known to be running.
async fn running(rig: &Rig) -> (TcpStream, TcpStream) {
    let (mut client, mut broker) = rig.pair().await;
    client.write_all(&plain(1, b"x")).await.unwrap();
    expect(&mut broker, &plain(1, b"x")).await;
    (client, broker)
}

#[tokio::test]
async fn a_broker_that_is_down_looks_down() {
    let rig = Rig::new().await;
    let Rig { broker, address, .. } = rig;
    drop(broker);
    expect_refusal(address).await;
}

/// A client that is accepted and then reset may already be waiting for a response.
#[tokio::test]
async fn the_port_refuses_connections_while_the_broker_does() {
    let rig = Rig::new().await;
    let broker = rig.broker.local_addr().unwrap();
    let (mut client, twin) = running(&rig).await;
    drop((twin, rig.broker));
    // The port must be closed by the time the client is disconnected.
    expect_reset(&mut client).await;
    for _ in 0..10 {
        let refused = TcpStream::connect(rig.address).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    }
    let mut closed = rig.shared.closed();
    assert_eq!(closed.borrow_and_update().len(), 1, "the closed port is reported");
    let broker = TcpListener::bind(broker).await.unwrap();
    // The first connection is the proxy's probe.
    soon("a probe", broker.accept()).await.unwrap();
    let mut client = soon("the port to open", async {
        loop {
            if let Ok(client) = TcpStream::connect(rig.address).await {
                return client;
            }
        }
    })
    .await;
    let (mut twin, _) = soon("an upstream connection", broker.accept()).await.unwrap();
    client.write_all(&plain(1, b"x")).await.unwrap();
    expect(&mut twin, &plain(1, b"x")).await;
    assert!(closed.borrow().is_empty());
}

#[tokio::test]
async fn a_broker_that_goes_leaves_the_answers_of_held_sends_to_their_client() {
    let mut rig = Rig::new().await;
    let (mut client, broker) = rig.pair().await;
    client.write_all(&delayed(1, b"x")).await.unwrap();
    let (_, receipt) = rig.hold().await;
    drop(broker);
    // Once a later session relays, the first one has seen the disconnect.
    running(&rig).await;
    receipt(Ok(TimerId(1)));
    let mut client = Commands::of(client);
    assert_eq!(client.next().await.header.opaque, 1);
    expect_reset(&mut client.stream).await;
}

#[tokio::test]
async fn a_broker_without_an_address_looks_down() {
    let rig = Rig::new().await;
    rig.target.send_replace(None);
    expect_refusal(rig.address).await;
}

#[tokio::test]
async fn a_broker_that_moves_cuts_its_twins() {
    let rig = Rig::new().await;
    let (mut client, mut broker) = rig.pair().await;
    // Setting the same address again is not a change.
    let same = rig.broker.local_addr().unwrap().to_string();
    rig.target.send_replace(Some(same));
    client.write_all(&plain(1, b"x")).await.unwrap();
    expect(&mut broker, &plain(1, b"x")).await;
    let elsewhere = loopback().await;
    let address = elsewhere.local_addr().unwrap().to_string();
    rig.target.send_replace(Some(address));
    expect_reset(&mut client).await;
    expect_closed(&mut broker).await;
    let _client = TcpStream::connect(rig.address).await.unwrap();
    elsewhere.accept().await.unwrap();
}

/// If a client sends only delayed messages, the broker closes the connection as idle.
#[tokio::test]
async fn a_vip_client_outlives_a_twin_that_owes_it_nothing() {
    let mut rig = Rig::with(Setup { vip: true, ..Setup::default() }).await;
    let (client, mut broker) = rig.pair().await;
    let mut client = Commands::of(client);
    for opaque in 1..4 {
        client.stream.write_all(&delayed(opaque, b"x")).await.unwrap();
        let (_, receipt) = rig.hold().await;
        drop(broker);
        running(&rig).await;
        receipt(Ok(TimerId(1)));
        assert_eq!(client.next().await.header.opaque, opaque);
        client.stream.write_all(&plain(-opaque, b"y")).await.unwrap();
        (broker, _) = soon("a new upstream connection", rig.broker.accept()).await.unwrap();
        expect(&mut broker, &plain(-opaque, b"y")).await;
        broker.write_all(&answer(-opaque)).await.unwrap();
        assert_eq!(client.next().await.header.opaque, -opaque);
    }
    // With a request in flight, the client is reset.
    client.stream.write_all(&plain(5, b"z")).await.unwrap();
    expect(&mut broker, &plain(5, b"z")).await;
    drop(broker);
    expect_reset(&mut client.stream).await;
}

#[tokio::test]
async fn a_vip_client_learns_of_a_dead_broker_with_its_next_send() {
    let mut rig = Rig::with(Setup { vip: true, ..Setup::default() }).await;
    let (mut client, broker) = rig.pair().await;
    drop(broker);
    running(&rig).await;
    drop(rig.broker);
    client.write_all(&delayed(1, b"x")).await.unwrap();
    expect_reset(&mut client).await;
    assert!(rig.holds.try_recv().is_err());
}

#[tokio::test]
async fn both_ports_of_an_endpoint_lead_to_the_broker_and_vip_to_its_vip_port_first() {
    let (vip, main) = loop {
        let vip = loopback().await;
        let port = vip.local_addr().unwrap().port();
        let main = TcpListener::bind((Ipv4Addr::LOCALHOST, port + 2)).await;
        if let Ok(main) = main {
            break (vip, main);
        }
    };
    let rig = Rig::new().await;
    let fronts = [loopback().await, loopback().await];
    let [front, vip_front] = [0, 1].map(|n: usize| fronts[n].local_addr().unwrap());
    let [front_listener, vip_listener] = fronts;
    let (_target, seen) = watch::channel(Some(main.local_addr().unwrap().to_string()));
    let endpoint = NewEndpoint {
        broker: rig.door.broker.clone(),
        port: front.port(),
        listeners: [
            EndpointListener { listener: front_listener, port: front.port(), vip: false },
            EndpointListener { listener: vip_listener, port: vip_front.port(), vip: true },
        ],
        lease: Lease::default(),
        target: seen,
    };
    listener::open(endpoint, None, &rig.shared);
    let _plain = TcpStream::connect(front).await.unwrap();
    soon("a main port connection", main.accept()).await.unwrap();
    let _first = TcpStream::connect(vip_front).await.unwrap();
    soon("a VIP port connection", vip.accept()).await.unwrap();
    drop(vip);
    let _second = TcpStream::connect(vip_front).await.unwrap();
    soon("the fallback to the main port", main.accept()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn two_silent_sides_are_cut_and_one_that_speaks_is_not() {
    let rig = Rig::new().await;
    let (mut client, mut broker) = rig.pair().await;
    let begun = Instant::now();
    tokio::time::advance(Duration::from_secs(149)).await;
    broker.write_all(&plain(1, b"x")).await.unwrap();
    expect(&mut client, &plain(1, b"x")).await;
    expect_reset(&mut client).await;
    expect_closed(&mut broker).await;
    let silent = begun.elapsed();
    assert!(silent >= Duration::from_secs(299), "{silent:?}");
    assert!(silent < Duration::from_secs(302), "{silent:?}");
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_keeps_the_budget_and_stops_is_cut() {
    let rig = Rig::new().await;
    let (mut client, mut broker) = rig.pair().await;
    let begun = Instant::now();
    let frame = delayed(1, &[0; 100_000]);
    client.write_all(&frame[..90_000]).await.unwrap();
    expect_closed(&mut broker).await;
    expect_reset(&mut client).await;
    assert_eq!(begun.elapsed().as_secs(), 30);
    assert_eq!(rig.budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_keeps_the_budget_and_comes_by_drops_is_cut_as_soon() {
    let rig = Rig::new().await;
    // The second frame's header alone exceeds the read buffer.
    for frame in [delayed(1, &[0; 100_000]).to_vec(), raw(0, &[b' '; 200_000], b"")] {
        let (mut client, mut broker) = rig.pair().await;
        let begun = Instant::now();
        client.write_all(&frame[..90_000]).await.unwrap();
        let mut every_7_s = tokio::time::interval(Duration::from_secs(7));
        let mut byte = [0];
        loop {
            tokio::select! {
                read = broker.read(&mut byte) => {
                    assert_eq!(read.unwrap(), 0);
                    break;
                }
                _ = every_7_s.tick() => client.write_all(b" ").await.unwrap(),
            }
        }
        expect_reset(&mut client).await;
        assert_eq!(begun.elapsed().as_secs(), 30, "{}", frame.len());
        assert_eq!(rig.budget.used(), 0);
    }
}

#[tokio::test]
async fn a_drain_ends_at_a_frame_and_with_every_answer() {
    let mut rig = Rig::new().await;
    let (client, mut broker) = rig.pair().await;
    let mut client = Commands::of(client);
    client.stream.write_all(&delayed(1, b"x")).await.unwrap();
    let (_, receipt) = rig.hold().await;
    let frame = plain(2, &[0; 100]);
    let (begun, rest) = frame.split_at(50);
    client.stream.write_all(begun).await.unwrap();
    client.stream.flush().await.unwrap();
    // Once a later session relays, the first one has read the partial frame.
    let (mut other, mut others_broker) = rig.pair().await;
    other.write_all(&plain(3, b"y")).await.unwrap();
    expect(&mut others_broker, &plain(3, b"y")).await;
    rig.stop.enter(Stage::Draining);
    let mut more = rest.to_vec();
    more.extend(plain(4, b"never read"));
    client.stream.write_all(&more).await.unwrap();
    expect(&mut broker, &frame).await;
    receipt(Ok(TimerId(1)));
    assert_eq!(client.next().await.header.opaque, 1);
    // Late broker responses are still relayed.
    broker.write_all(&answer(2)).await.unwrap();
    assert_eq!(client.next().await.header.opaque, 2);
    expect_reset(&mut client.stream).await;
    expect_closed(&mut broker).await;
    others_broker.write_all(&answer(3)).await.unwrap();
    expect(&mut other, &answer(3)).await;
    expect_reset(&mut other).await;
    rig.shared.ended().await;
    let refused = TcpStream::connect(rig.address).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    assert_eq!(rig.metrics.session_open.get(), 0);
}

/// A lost send response causes a duplicate, while a long poll is safe to repeat.
#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_the_answer_to_a_send_and_not_for_a_long_poll() {
    let rig = Rig::new().await;
    let (mut polls, mut polled) = rig.pair().await;
    let poll = Command::request(11, &[("topic", "T")], Bytes::new()).encode();
    polls.write_all(&poll).await.unwrap();
    expect(&mut polled, &poll).await;
    let (mut sends, mut broker) = running(&rig).await;
    let begun = Instant::now();
    rig.stop.enter(Stage::Draining);
    expect_reset(&mut polls).await;
    assert_eq!(begun.elapsed().as_secs(), 0);
    tokio::time::sleep(Duration::from_secs(4)).await;
    broker.write_all(&answer(1)).await.unwrap();
    expect(&mut sends, &answer(1)).await;
    expect_reset(&mut sends).await;
    // The session closes right after the response, before the 5 s client timeout.
    assert_eq!(begun.elapsed().as_secs(), 4);
}

#[tokio::test]
async fn a_drain_waits_for_receipts_until_the_cut() {
    let mut rig = Rig::new().await;
    let (mut client, mut broker) = rig.pair().await;
    client.write_all(&delayed(1, b"x")).await.unwrap();
    let (_, receipt) = rig.hold().await;
    rig.stop.enter(Stage::Draining);
    broker.write_all(&plain(2, b"")).await.unwrap();
    expect(&mut client, &plain(2, b"")).await;
    rig.stop.enter(Stage::Cut);
    expect_reset(&mut client).await;
    expect_closed(&mut broker).await;
    receipt(Ok(TimerId(1)));
    rig.shared.ended().await;
}

#[tokio::test]
async fn connections_are_counted_and_a_freed_port_is_closed() {
    let rig = Rig::new().await;
    let (client, broker) = rig.pair().await;
    let lease = &rig.door.lease;
    assert!(lease.was_used() && lease.was_used(), "in use while connected");
    drop(client);
    drop(broker);
    soon("the session to close", async {
        while rig.metrics.session_open.get() > 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(lease.was_used(), "closing counts as a use");
    soon("the lease to become unused", async {
        while lease.was_used() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    lease.free();
    soon("the port to close", async {
        while TcpStream::connect(rig.address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
