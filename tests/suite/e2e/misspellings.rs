//! A send with a mistaken property never reaches the broker early.

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;

use super::harness::{Proxy, START, TestClock, is_from_proxy, oneway};
use crate::support::client::{batch, send_v2};
use crate::support::peer::ScriptedPeer;

/// A single send and a batch, in both header formats.
fn sends(properties: &str) -> Vec<Command> {
    let mut batched = send_v2("Orders", 0, "", batch(&[(properties, "body")]));
    batched.header.ext.set("m".into(), "true".into());
    let both = [send_v2("Orders", 0, properties, "body"), batched];
    let binary = both.clone().map(|it| Command { serialize: SerializeType::RocketMq, ..it });
    [both, binary].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistaken_send_is_rejected_and_a_one_way_send_arrives_corrected() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let due = START + 5_000;
    for properties in [
        "__STARTDELIVERTIME\u{1}5000".to_owned(),
        format!("_STARTDELIVERTIME\u{1}{due}"),
        format!("USERS___STARTDELIVERTIME\u{1}{due}"),
        format!("KEYS\u{1}k\u{2}startDeliverTime\u{1}{due}"),
    ] {
        for send in sends(&properties) {
            let response = client.call(send.clone(), 1).await;
            assert_eq!(response.header.code, 13, "{properties:?}: {response:?}");
            client.send(oneway(send), 2).await;
        }
    }
    proxy.pending(16).await;
    assert_eq!(broker.requests().len(), 0);

    clock.set(due);
    proxy.delivered(16).await;
    for seen in broker.requests_of(310) {
        let properties = seen.ext("i");
        let others = properties.replace(&format!("__STARTDELIVERTIME\u{1}{due}\u{2}"), "");
        assert!(["", "KEYS\u{1}k\u{2}"].contains(&others.as_str()), "{properties:?}");
        let forwarded = client.call(send_v2("Other", 0, &properties, "body"), 3).await;
        assert_eq!(forwarded.header.code, 0, "{forwarded:?}");
    }
    for send in sends("schedule_mode\u{1}auto") {
        let response = client.call(send, 4).await;
        assert!(response.header.code == 0 && !is_from_proxy(&response), "{response:?}");
    }
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misspelled_one_way_cancel_is_applied() {
    let broker = ScriptedPeer::broker().await;
    let mut proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let cancels =
        ["SCHEDULE_NAME\u{1}order-7\u{2}schedule_mode\u{1}cancel", "timer_del_uniqkey\u{1}KEY"];
    for (number, cancel) in cancels.into_iter().flat_map(|it| [it; 2]).enumerate() {
        let key = format!("AC1{number}");
        let named = "SCHEDULE_NAME\u{1}order-7\u{2}TIMER_DELAY_SEC\u{1}60";
        let send = send_v2("Orders", 0, &format!("{named}\u{2}UNIQ_KEY\u{1}{key}"), "body");
        assert_eq!(client.call(send, 1).await.header.code, 0);
        let cancel = sends(&cancel.replace("KEY", &key)).swap_remove(number % 2);
        assert_eq!(client.call(cancel.clone(), 2).await.header.code, 13);
        proxy.pending(1).await;
        client.send(oneway(cancel), 3).await;
        proxy.pending(0).await;
    }
    assert_eq!(broker.requests_of(310).len() + broker.requests_of(320).len(), 0);
    drop(client);
    proxy.stop().await;
}
