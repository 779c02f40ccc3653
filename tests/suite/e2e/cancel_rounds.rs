//! Concurrent cancels share their requests to a peer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;

use super::harness::{hold_all, namesrv_for};
use super::peers::{call_all_peers, proxy};
use super::timer_api::{order, outcomes};
use crate::support::client::send_v2;
use crate::support::fault::{Direction, FaultRelay};
use crate::support::peer::ScriptedPeer;

/// Relays connections to `server`, and counts the requests that concern messages.
async fn counting_relay(server: SocketAddr, requests: Arc<AtomicUsize>) -> FaultRelay {
    let relay = FaultRelay::start(server.to_string()).await;
    relay.set_filter(move |direction| {
        let requests = Arc::clone(&requests);
        Box::new(move |chunk| {
            if direction == Direction::Requests {
                let text = String::from_utf8_lossy(chunk);
                for path in ["v1/cancels", "v1/recall", "v1/timers", "v1/copies"] {
                    requests.fetch_add(text.matches(path).count(), Ordering::SeqCst);
                }
            }
        })
    });
    relay
}

/// On one thread, so that the requests of a burst arrive together.
#[tokio::test]
async fn five_cancels_take_at_most_one_request_to_the_peer() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let (peer, requests) = (proxy(&namesrv, Vec::new()).await, Arc::default());
    let relay = counting_relay(peer.app.admin, Arc::clone(&requests)).await;
    let first = proxy(&namesrv, vec![relay.address()]).await;
    for (holder, start) in [(&first, 0), (&peer, 1)] {
        let sends = (start..64).step_by(2).map(|number| order(number, "close", 60_000));
        hold_all(&mut holder.client().await, sends.collect()).await;
    }
    call_all_peers(&first, "GET", "/api/v1/timers", "").await;
    requests.store(0, Ordering::SeqCst);

    let cancel =
        |number| send_v2("Orders", 0, &format!("TIMER_DEL_UNIQKEY\u{1}AC11{number:04}close"), "x");
    hold_all(&mut first.client().await, (0..32).map(cancel).collect()).await;
    let from_client = requests.swap(0, Ordering::SeqCst);
    let paths =
        Vec::from_iter((32..64).map(|it| format!("/api/v1/timers?topic=Orders&key=order-{it}")));
    for (_, changed) in join_all(paths.iter().map(|it| first.http_json("DELETE", it, ""))).await {
        assert_eq!((outcomes(&changed), &changed["complete"]), (vec!["never"], &true.into()));
    }
    let counts = [from_client, requests.load(Ordering::SeqCst)];
    assert!(counts.iter().all(|count| (1..=32 / 5).contains(count)), "{counts:?}");

    let (_, audit) = peer.get("/api/v1/changes").await;
    assert!(paths.iter().all(|path| audit.contains(path)), "{audit}");
    for proxy in [first, peer] {
        proxy.pending(0).await;
        proxy.stop().await;
    }
}
