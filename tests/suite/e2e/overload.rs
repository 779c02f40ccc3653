//! Requests that wait at the request gate, because a peer is held back.

use super::harness::{Proxy, namesrv_for};
use super::peers::{call_all_peers, proxy};
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;

/// Their requests are more than the gate admits at once.
const NAMES: usize = 200;

async fn gate_metric(proxy: &Proxy, name: &str) -> f64 {
    let (_, page) = proxy.get("/metrics").await;
    let prefix = format!("rocketmq_timer_proxy_gate_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_requests_for_a_name_keep_their_order_at_the_gate() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let peer = proxy(&namesrv, Vec::new()).await;
    let relay = FaultRelay::start(peer.app.admin.to_string()).await;
    let first = proxy(&namesrv, vec![relay.address()]).await;
    let mut client = first.client().await;

    // Even names end with a cancel, and odd ones with their second message.
    let mut requests = Vec::new();
    for number in 0..NAMES {
        let request = |step: &str, property: &str| {
            let properties = format!(
                "UNIQ_KEY\u{1}{step}-{number}\u{2}SCHEDULE_NAME\u{1}name-{number}\u{2}{property}"
            );
            send_v2("Orders", 0, &properties, "x")
        };
        let hold = |step| request(step, "TIMER_DELAY_MS\u{1}3600000");
        let cancel = request("cancel", "SCHEDULE_MODE\u{1}cancel");
        if number % 2 == 0 {
            requests.extend([hold("first"), hold("second"), cancel]);
        } else {
            requests.extend([hold("first"), cancel, hold("second")]);
        }
    }
    // In one write, because the gate sets a stalled request aside, and then has room again.
    let mut wire = Vec::new();
    for (opaque, request) in (0..).zip(&mut requests) {
        request.header.opaque = opaque;
        wire.extend_from_slice(&request.encode());
    }
    relay.set(Fault::Stall).await;
    client.send_bytes(&wire).await;
    let relayed = client.call(send_v2("Orders", 0, "", "x"), -1).await;
    assert_eq!(relayed.header.code, 0);
    relay.set(Fault::Pass).await;
    for (opaque, _) in (0..).zip(&requests) {
        let response = client.response(opaque).await;
        assert_eq!(response.header.code, 0, "{opaque}: {:?}", response.header.remark);
    }
    assert!(gate_metric(&first, "wait_seconds_sum").await > 0.0);

    let list = call_all_peers(&first, "GET", "/api/v1/timers?limit=1000", "").await;
    let messages = list["messages"].as_array().unwrap();
    let mut pending = Vec::from_iter(messages.iter().map(|it| it["uniqueKey"].as_str().unwrap()));
    let mut expected = Vec::from_iter((1..NAMES).step_by(2).map(|it| format!("second-{it}")));
    pending.sort_unstable();
    expected.sort_unstable();
    assert_eq!(pending, expected);

    // The list has passed the gate too. Neither it nor any step has passed that of the peer.
    assert_eq!(gate_metric(&first, "wait_seconds_count").await, requests.len() as f64 + 1.0);
    assert_eq!(gate_metric(&peer, "wait_seconds_count").await, 0.0);
    for proxy in [first, peer] {
        proxy.stop().await;
    }
}
