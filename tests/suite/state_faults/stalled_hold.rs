//! A hold whose write has stalled gets code 10, and may be delivered. No request may deny it.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_undecided_until_a_stalled_hold_is_written() {
    let cluster = model_cluster::start();
    let mut slow = Node::new(&cluster, "/timerlog/", Fault { errno: Errno::NOSPC, first: 1 });
    slow.start().await;
    let mut peer = Node::new(&cluster, "/timerlog/", Fault::NONE);
    peer.settings.flags = vec![format!("--peers={}", slow.address())];
    peer.start().await;
    slow.hold(&["other"]).await;
    slow.expect_state("other", "pending").await;

    slow.injector.begin();
    let properties = "UNIQ_KEY\u{1}A1\u{2}KEYS\u{1}order\u{2}TIMER_DELAY_SEC\u{1}86400";
    let send = send_v2(TOPIC, QUEUE, properties, "body");
    let response = slow.producer().await.call(send.clone()).await;
    assert_eq!(response.header.code, 10);
    let id = String::from_utf8_lossy(response.header.ext.get("msgId").unwrap());
    for request in [
        format!("DELETE /api/v1/timers/{id}"),
        format!("DELETE /api/v1/timers?topic={TOPIC}&key=order"),
        "GET /api/v1/timers/A1".to_owned(),
    ] {
        assert_eq!(slow.admin().call(&request).await.status, 503, "{request}");
    }
    peer.producer().await.call(send).await;
    let cancel = "DELETE /api/v1/timers/A1";
    assert_ne!(peer.admin().call(cancel).await.json()["complete"], true);

    slow.injector.end();
    peer.admin().wait_for(cancel, r#""complete":true"#).await;
    slow.expect_state("A1", "cancelled").await;
    peer.expect_pending(0).await;
}
