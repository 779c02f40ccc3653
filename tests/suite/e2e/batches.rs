//! Batches that contain delayed messages. A batch is held atomically, and each entry has its own
//! due time and message id.

use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, until};
use crate::support::client::{batch, send_v2};
use crate::support::peer::ScriptedPeer;

fn as_batch(entries: &[(&str, &str)]) -> Command {
    let mut send = send_v2("Orders", 2, "WAIT\u{1}true", batch(entries));
    send.header.ext.set("m".into(), "true".into());
    send.header.code = 320;
    send
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_each_batch_entry_at_its_own_due_time() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let at = |ms| format!("UNIQ_KEY\u{1}A{ms}\u{2}__STARTDELIVERTIME\u{1}{}", START + ms);
    let entries = [(&*at(2_000), "third"), ("UNIQ_KEY\u{1}B", "first"), (&*at(1_000), "second")];

    let response = client.call(as_batch(&entries), 1).await;

    let header = &response.header;
    assert_eq!((header.code, header.ext.get("queueId").unwrap()), (0, &"2".into()), "{response:?}");
    let ids = String::from_utf8(header.ext.get("msgId").unwrap().to_vec()).unwrap();
    let ids: Vec<_> = ids.split(',').collect();
    assert_eq!(ids.len(), 3);
    for id in ids {
        assert_eq!(
            (id.len(), proxy.get(&format!("/api/v1/timers/{id}")).await.0),
            (32, 200),
            "{id}"
        );
    }
    for (ms, bodies) in [(0, &["first"][..]), (999, &["first"]), (1_000, &["first", "second"])] {
        clock.set(START + ms);
        proxy.delivered(bodies.len()).await;
        let seen: Vec<_> = broker.requests().iter().map(|seen| seen.request.body.clone()).collect();
        assert_eq!(seen, bodies, "{ms}");
    }
    clock.set(START + 2_000);
    proxy.delivered(3).await;
    let last = broker.requests().pop().unwrap();
    assert_eq!((last.code(), last.ext("m").as_str(), last.ext("e").as_str()), (310, "false", "2"));
    assert_eq!(last.ext("i"), format!("{}\u{2}WAIT\u{1}true", at(2_000)));
    drop(client);
    proxy.stop().await;
}

/// Since 5.3, clients can automatically batch the sends of several threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_entry_in_a_batch_cancels_its_target() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    for (number, others) in [(1, &[("UNIQ_KEY\u{1}B", "plain"), ("", "last")][..]), (5, &[])] {
        let held =
            client.call(send_v2("Orders", 2, "UNIQ_KEY\u{1}A\u{2}DELAY\u{1}5", "x"), number).await;
        assert_eq!(held.header.code, 0);
        let mut entries = others.to_vec();
        entries.insert(others.len() / 2, ("TIMER_DEL_UNIQKEY\u{1}A\u{2}TIMER_DELAY_MS\u{1}9", "x"));
        let response = client.call(as_batch(&entries), number + 1).await;
        assert_eq!(response.header.code, 0, "{response:?}");
        let ids = String::from_utf8(response.header.ext.get("msgId").unwrap().to_vec()).unwrap();
        let ids: Vec<_> = ids.split(',').collect();
        assert_eq!(ids.len(), entries.len());
        proxy.pending(0).await;
        if let [_, _, last] = ids[..] {
            let (_, body) = proxy.get(&format!("/api/v1/timers/{last}")).await;
            assert!(body.contains("delivered"), "{body}");
        }
    }
    let seen: Vec<_> = broker.requests().iter().map(|seen| seen.request.body.clone()).collect();
    assert_eq!(seen, ["plain", "last"]);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_may_be_repeated_in_and_after_a_batch_without_a_history() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = super::harness::namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), |settings| {
            settings.history = std::time::Duration::ZERO;
        })
        .await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    client.call(send_v2("Orders", 2, "UNIQ_KEY\u{1}A\u{2}DELAY\u{1}5", "x"), 1).await;
    let cancel = ("TIMER_DEL_UNIQKEY\u{1}A\u{2}TIMER_DELAY_MS\u{1}9", "x");
    let response = client.call(as_batch(&[cancel, cancel]), 2).await;
    assert_eq!(response.header.code, 0, "{response:?}");
    proxy.pending(0).await;
    let repeated = client.call(send_v2("Orders", 2, cancel.0, "x"), 3).await;
    assert_eq!(repeated.header.code, 0, "{repeated:?}");
    let (_, body) = proxy.http("DELETE", "/api/v1/timers/A", "").await;
    assert!(body.contains(r#""outcome":"never""#), "{body}");
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_whose_cancel_fails_is_stored_and_gets_the_code_of_the_cancel() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    client.call(send_v2("Orders", 2, "UNIQ_KEY\u{1}A\u{2}DELAY\u{1}1", "x"), 1).await;
    clock.advance(1_000);
    proxy.delivered(1).await;
    for (number, (key, cause)) in (1..).zip([("A", "A: too late"), ("B", "B: no such message")]) {
        let cancel = format!("TIMER_DEL_UNIQKEY\u{1}{key}\u{2}TIMER_DELAY_MS\u{1}9");
        let entries = [(&*cancel, "x"), ("DELAY\u{1}5", "stored")];
        let response = client.call(as_batch(&entries), 2).await;
        let remark = String::from_utf8_lossy(response.header.remark.as_deref().unwrap_or_default());
        assert_eq!(response.header.code, 604, "{response:?}");
        assert!(remark.contains(cause) && remark.contains("are stored"), "{remark}");
        proxy.pending(number).await;
    }
    drop(client);
    proxy.stop().await;
}

/// Only part of the second batch would fit in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_is_held_atomically() {
    let broker = ScriptedPeer::broker().await;
    let cluster = super::harness::cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    // Capacity for 2,048 messages.
    let small =
        |settings: &mut rocketmq_timer_proxy::config::Settings| settings.near_memory = 64 << 10;
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), small).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let entries = vec![("TIMER_DELAY_MS\u{1}5000", "x"); 1_500];
    let first = client.call(as_batch(&entries), 1).await;
    assert_eq!(first.header.code, 0, "{first:?}");
    let second = client.call(as_batch(&entries), 2).await;
    assert_eq!(second.header.code, 2, "{second:?}");
    let pending = &proxy.metrics.store_pending;
    until("only the first batch to be pending", || pending.get() == 1_500).await;
    let third = client.call(as_batch(&entries[..500]), 3).await;
    assert_eq!(third.header.code, 0, "{third:?}");
    drop(client);
    proxy.stop().await;
}
