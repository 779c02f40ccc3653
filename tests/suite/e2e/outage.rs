//! Name server and broker outages.

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;

use super::harness::{Proxy, TestClock, Witness, body_of, cluster_body, hold_all, names_of, until};
use crate::support::bytes;
use crate::support::client::send_v2;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;

pub(crate) fn route_body(master: &str) -> String {
    format!(
        r#"{{"brokerDatas":[{{"brokerAddrs":{{0:"{master}"}},"brokerName":"broker-a","cluster":"DefaultCluster"}}],"filterServerTable":{{}},"queueDatas":[{{"brokerName":"broker-a","perm":6,"readQueueNums":4,"topicSysFlag":0,"writeQueueNums":4}}]}}"#
    )
}

fn ask(topic: &str) -> Command {
    Command::request(105, &[("topic", topic)], bytes(""))
}

#[tokio::test]
async fn a_restart_without_name_servers_serves_routes_relays_and_holds() {
    let clock = TestClock::new();
    let witness = Witness::start(&clock).await;
    let broker = witness.peer.address();
    let cluster = cluster_body(&[("broker-a", 0, &broker)], "");
    let mut names = ScriptedPeer::name_server(&route_body(&broker), &cluster).await;
    let mut proxy = Proxy::start(names.address(), clock.clone()).await;
    proxy.ready().await;
    let before = proxy.names_client().await.call(ask("T"), 1).await.body;
    let dir = proxy.dir();
    names.stop().await;
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, vec![names.address()], clock.clone()).await;
    proxy.ready().await;
    let answer = proxy.names_client().await.call(ask("T"), 1).await;
    assert_eq!(answer.body, before, "the route changed across the restart");
    let ours = broker_addresses(&before).unwrap().into_values().next().unwrap();
    assert_eq!(ours, proxy.port_of("broker-a", 0).to_string());
    assert_eq!(proxy.metrics.namesrv_last_known.get(), 2);
    // Relaying and delivery both work.
    let mut client = proxy.client().await;
    let body = format!("{}:plain", clock.now());
    client.call(send_v2("T", 1, "", body.clone()), 1).await;
    assert_eq!(body_of(&witness.peer.requests_of(310)[0]), body);
    let due = clock.now() + 5_000;
    let delayed = send_v2("T", 1, &format!("TIMER_DELIVER_MS\u{1}{due}\u{2}"), format!("{due}:d"));
    hold_all(&mut client, vec![delayed]).await;
    clock.set(due);
    proxy.delivered(1).await;
    assert_eq!(witness.bodies().len(), 2);
    // The readiness endpoint reports the missing name server.
    let (status, page) = proxy.get("/ready").await;
    assert_eq!((status, page.contains("nameServer")), (503, true), "{page}");
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_is_looked_for_every_second() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let to_it = FaultRelay::start(broker.address()).await;
    let names = names_of(&[("broker-a", 0, &to_it.address())]).await;
    let mut proxy = Proxy::start(names.address(), clock.clone()).await;
    proxy.ready().await;
    let send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}1", "x");
    hold_all(&mut proxy.client().await, vec![send]).await;
    to_it.set(Fault::Refuse).await;
    clock.advance(1_000);
    until("a failed attempt", || proxy.retries("connect") > 0).await;
    let asked = || names.requests_of(106).len();
    let before = asked();
    // At the normal five-second interval, this wait would time out.
    until("seven more polls", || asked() >= before + 7).await;
    proxy.stop().await;
}
