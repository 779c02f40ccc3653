//! Admission when a broker's state is unknown, or when it or the configuration has changed.

use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, TestClock, hold_all, is_from_proxy, namesrv_for, until};
use super::transactions::{broker, commit, decisions, half};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, GET_BROKER_CONFIG, ScriptedPeer, ack_sends};

fn delayed() -> Command {
    send_v2("Orders", 0, "UNIQ_KEY\u{1}A1\u{2}TIMER_DELAY_SEC\u{1}60", "x")
}

fn cancel(key: &str) -> Command {
    send_v2("Orders", 0, &format!("TIMER_DEL_UNIQKEY\u{1}{key}"), "x")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_for_unresponsive_broker_only_if_known_to_have_no_acl() {
    let broker = ScriptedPeer::start(|_| Act::Never).await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let mut proxy = Proxy::start(namesrv.address(), TestClock::new()).await;
    proxy.ready_unsettled().await;
    let response = proxy.client().await.call(delayed(), 1).await;
    assert_eq!((response.header.code, proxy.held()), (2, 0));

    // A response to any unsigned request is enough.
    broker
        .script(|seen| if seen.code() == GET_BROKER_CONFIG { Act::Never } else { ack_sends(seen) });
    let dir = proxy.dir();
    until("the saved state", || dir.path().join("data/broker-acl.json").exists()).await;
    broker.script(|_| Act::Never);
    hold_all(&mut proxy.client().await, vec![delayed()]).await;
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], TestClock::new()).await;
    proxy.ready_unsettled().await;
    hold_all(&mut proxy.client().await, vec![delayed()]).await;
    let response = proxy.client().await.call(cancel("A1"), 1).await;
    assert_eq!(response.header.code, 2, "the broker may have enabled ACL meanwhile");
    proxy.pending(2).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancels_message_held_before_its_topic_was_skipped() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let mut proxy = Proxy::start(namesrv.address(), TestClock::new()).await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![delayed()]).await;
    let dir = proxy.dir();
    proxy.stop().await;

    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), |settings| {
            settings.adoption.skipped = "Orders".parse().unwrap();
        })
        .await;
    proxy.ready().await;
    assert!(!is_from_proxy(&proxy.client().await.call(cancel("B2"), 1).await));
    assert!(is_from_proxy(&proxy.client().await.call(cancel("A1"), 1).await));
    assert_eq!(broker.requests_of(310).len(), 1);
    proxy.pending(0).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_on_the_port_of_a_promoted_follower_is_held() {
    let (old, (promoted, _halves)) = (ScriptedPeer::broker().await, broker().await);
    let namesrv =
        namesrv_for(&[("broker-a", 0, &old.address()), ("broker-a", 1, &promoted.address())]).await;
    let mut proxy = Proxy::start(namesrv.address(), TestClock::new()).await;
    proxy.ready().await;
    let replicated = half("__STARTDELIVERTIME\u{1}1800000060000", "order");
    RawClient::connect(promoted.address()).await.call(replicated, 1).await;

    let mut client = RawClient::connect(proxy.port_of("broker-a", 1)).await;
    assert_eq!(commit(&mut client, 0, true).await.header.code, 0);
    assert_eq!(decisions(&promoted), ["12"], "rolled back at the broker");
    proxy.pending(1).await;
    drop(client);
    proxy.stop().await;
}
