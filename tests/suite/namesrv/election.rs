//! Ports and routes after a leader election, also when name servers are stale or restarted.

use std::collections::BTreeMap;

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::{BrokerId, cluster_body};

use super::{TestFacade, broker};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::{bytes, with_timeout};

type Replicas<'a> = &'a [(i64, &'a str)];

const A: &str = "127.0.0.1:1";
const B: &str = "127.0.0.1:2";
const C: &str = "127.0.0.1:3";
const A_LEADS: Replicas<'_> = &[(0, A), (2, B), (3, C)];
const NO_LEADER: Replicas<'_> = &[(2, B), (3, C)];
const B_LEADS: Replicas<'_> = &[(0, B), (3, C)];

fn table(replicas: Replicas<'_>) -> BTreeMap<BrokerId, String> {
    replicas.iter().map(|(id, address)| (broker("a", *id), (*address).to_owned())).collect()
}

fn route(replicas: Replicas<'_>) -> String {
    let list: Vec<_> =
        replicas.iter().map(|(id, address)| format!(r#"{id}:"{address}""#)).collect();
    let list = list.join(",");
    format!(
        r#"{{"brokerDatas":[{{"brokerAddrs":{{{list}}},"brokerName":"a","cluster":"DefaultCluster"}}],"queueDatas":[]}}"#
    )
}

/// A name server with these replicas in its broker list, and that response to route requests.
fn responds(replicas: Replicas<'static>, route: Reply) -> impl Fn(&ReceivedRequest) -> Act {
    move |received| match received.code() {
        105 => Act::Reply(route.clone()),
        _ => Act::Reply(Reply::body(cluster_body(&table(replicas)))),
    }
}

fn lists(replicas: Replicas<'static>) -> impl Fn(&ReceivedRequest) -> Act {
    responds(replicas, Reply::body(route(replicas)))
}

/// Name servers that list `A_LEADS`, and a proxy that has processed a response from each.
async fn start(count: usize) -> (Vec<ScriptedPeer>, TestFacade) {
    let mut servers = Vec::new();
    for _ in 0..count {
        servers.push(ScriptedPeer::start(lists(A_LEADS)).await);
    }
    let addresses: Vec<_> = servers.iter().map(ScriptedPeer::address).collect();
    let proxy = TestFacade::start(&addresses).await;
    refresh_until(&proxy, || servers.iter().all(|server| server.requests_of(106).len() > 1)).await;
    (servers, proxy)
}

async fn refresh_until(proxy: &TestFacade, done: impl Fn() -> bool) {
    let refreshing = async {
        while !done() {
            proxy.cluster.refresh().await;
        }
    };
    with_timeout("polls of the name servers", refreshing).await;
}

async fn request_route(proxy: &TestFacade) -> Command {
    let mut request = Command::request(105, &[("topic", "T")], bytes(""));
    request.header.version = 399;
    proxy.client().await.call(request, 1).await
}

fn current(proxy: &TestFacade) -> BTreeMap<BrokerId, String> {
    proxy.cluster.watch().borrow().clone()
}

#[tokio::test]
async fn a_route_with_a_new_leader_disconnects_its_follower_port() {
    let (servers, mut proxy) = start(1).await;
    servers[0].script(lists(B_LEADS));
    request_route(&proxy).await;
    for _ in A_LEADS {
        let mut endpoint = with_timeout("an endpoint", proxy.created.recv()).await.unwrap();
        let expected = table(B_LEADS).remove(&endpoint.broker);
        let updated = endpoint.target.wait_for(|target| *target == expected);
        with_timeout("the port's new target", updated).await.unwrap();
    }
}

#[tokio::test]
async fn replica_has_one_id_across_role_changes() {
    let (servers, proxy) = start(1).await;
    let restarting: Replicas<'_> = &[(-1, A), (0, B), (3, C)];
    let rejoined: Replicas<'_> = &[(0, B), (1, A), (3, C)];
    let demoted: Replicas<'_> = &[(1, A), (2, B), (3, C)];
    for replicas in [B_LEADS, restarting, rejoined, demoted, A_LEADS] {
        servers[0].script(lists(replicas));
        proxy.cluster.refresh().await;
        assert_eq!(current(&proxy), table(replicas));
    }
    proxy.cluster.learn(&table(&[(0, B)]));
    assert_eq!(current(&proxy), table(B_LEADS));
}

#[tokio::test]
async fn an_address_reused_by_another_broker_is_dropped_at_once() {
    let (servers, proxy) = start(1).await;
    let other = cluster_body(&BTreeMap::from([(broker("other", 0), A.to_owned())]));
    servers[0].script(move |_| Act::Reply(Reply::body(other.clone())));
    proxy.cluster.refresh().await;
    assert_eq!(proxy.cluster.master("a"), None);
}

#[tokio::test]
async fn a_route_from_before_the_election_does_not_undo_it() {
    let (servers, proxy) = start(1).await;
    servers[0].script(responds(B_LEADS, Reply::body(route(A_LEADS))));
    proxy.cluster.refresh().await;
    let changes = proxy.cluster.watch();
    assert_eq!(request_route(&proxy).await.header.code, 0);
    assert!(!changes.has_changed().unwrap());
}

#[tokio::test]
async fn switching_to_a_stale_name_server_does_not_undo_an_election() {
    let (mut servers, proxy) = start(2).await;
    servers[0].script(lists(B_LEADS));
    proxy.cluster.refresh().await;
    servers[0].stop().await;
    proxy.cluster.refresh().await;
    assert_eq!(current(&proxy), table(B_LEADS));

    servers[1].script(lists(&[(0, C), (2, B)]));
    proxy.cluster.refresh().await;
    assert_eq!(proxy.cluster.master("a").as_deref(), Some(C), "its next election is followed");
}

#[tokio::test]
async fn an_election_that_only_a_standby_knows_is_followed() {
    for stale_or_restarted in [A_LEADS, NO_LEADER, &[]] {
        let (servers, proxy) = start(3).await;
        servers[0].script(lists(stale_or_restarted));
        servers[1].script(|_| Act::Never);
        servers[2].script(lists(B_LEADS));
        refresh_until(&proxy, || current(&proxy) == table(B_LEADS)).await;
        let changes = proxy.cluster.watch();
        proxy.cluster.refresh().await;
        assert!(!changes.has_changed().unwrap());
    }
}

#[tokio::test]
async fn a_route_cached_during_an_election_is_served_with_the_new_leader() {
    let (mut servers, proxy) = start(1).await;
    servers[0].script(lists(NO_LEADER));
    request_route(&proxy).await;
    servers[0].script(lists(B_LEADS));
    proxy.cluster.refresh().await;
    servers[0].stop().await;
    let served = request_route(&proxy).await.body;
    let [leader, follower] = [0, 3].map(|id| proxy.endpoint_address(&broker("a", id)));
    assert_eq!(served, route(&[(0, &leader), (3, &follower)]));
}

/// Only masters register topics.
#[tokio::test]
async fn routes_survive_a_restarted_name_server_that_knows_only_followers() {
    let (servers, proxy) = start(1).await;
    let before = request_route(&proxy).await;
    servers[0].script(responds(NO_LEADER, Reply::code(17)));
    proxy.cluster.refresh().await;
    let after = request_route(&proxy).await;
    assert_eq!((after.header.code, after.body), (0, before.body));
}

#[tokio::test]
async fn a_slave_acting_as_master_is_reached_on_its_own_port_in_read_only_routes() {
    let (servers, proxy) = start(1).await;
    for (perm, port_of) in [(4, 2), (6, 0)] {
        let queues = format!(r#"[{{"brokerName":"a","perm":{perm},"writeQueueNums":4}}]"#);
        let acting = |address: &str| route(&[(0, address)]).replace("[]", &queues);
        servers[0].script(responds(NO_LEADER, Reply::body(acting(B))));
        let served = request_route(&proxy).await.body;
        assert_eq!(served, acting(&proxy.endpoint_address(&broker("a", port_of))));
    }
}
