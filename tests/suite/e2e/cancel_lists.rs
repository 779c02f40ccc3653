//! A cancel list is read as it was saved, or the error says how to read it.

use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;

use super::harness::{Proxy, TestClock, hold_all, namesrv_for};
use crate::compat::http::Admin;
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_line_cancels_only_what_it_names() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let mut owner = Proxy::start(namesrv.address(), TestClock::new()).await;
    owner.ready().await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let add_peer = |settings: &mut Settings| settings.peers = vec![owner.app.admin.to_string()];
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), add_peer).await;
    proxy.ready().await;
    let send =
        |key| send_v2("Orders", 0, &format!("KEYS\u{1}{key}\u{2}TIMER_DELAY_SEC\u{1}60"), "x");
    let keys = ["7", "7,1", "\"7\"", "a", "b", "c", "d"];
    hold_all(&mut owner.client().await, keys.map(send).into()).await;

    let admin = Admin::at(&proxy.app.admin);
    let long = "\"expired\"\n".repeat(40);
    let composite = "shop|123\n".repeat(40);
    for (query, list, status, expected, pending) in [
        ("", "\"a\"\n\"b\"", 400, "add format=csv", 7),
        ("", "x;a", 400, "add format=semicolon", 7),
        ("", "'a',", 400, "remove the characters", 7),
        ("", "1.23457E+17", 400, "rounded", 7),
        ("", "7,2", 400, "Nothing was cancelled", 7),
        ("", &long, 400, "line 33", 7),
        ("", &composite, 200, "unknown shop|123\n", 7),
        ("&column=key", "key\n7,1", 400, "more columns", 7),
        ("", "\u{1b}[32ma\u{1b}[0m", 400, "color codes", 7),
        ("&format=lines", "7,2", 200, "unknown 7,2\n", 7),
        ("", "7,1\n\"7\"\n7,2", 200, "never 7,1\nnever \"7\"\nunknown 7,2\n", 5),
        ("", "a,\nb", 400, "(1) were processed", 4),
        ("&format=csv", "\"a\",\r\nb,\r\n", 200, "never a\nnever b\n", 3),
        ("&column=key", "no,key,name\n7,c,Ann Lee", 200, "never c\n", 2),
        ("", "d\0\r\0\n\0", 400, "UTF-16 without a byte order mark", 2),
        ("", "d\r\n", 200, "never d\n", 1),
    ] {
        let request = format!("POST /api/v1/timers/cancel?topic=Orders{query} {list}");
        let response = admin.call(&request).await;
        assert!(
            response.status == status && response.body.contains(expected),
            "{list}: {response:?}"
        );
        owner.pending(pending).await;
    }
    let without_topic = admin.call("POST /api/v1/timers/cancel 7").await;
    assert!(without_topic.body.contains("give the topic as well"), "{without_topic:?}");
    proxy.stop().await;
    owner.stop().await;
}
