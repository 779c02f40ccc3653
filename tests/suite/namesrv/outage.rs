//! Cached routes during a name server outage.

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;

use super::{TestFacade, broker};
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::route::Routes;

const MASTER: &str = "10.0.0.8:10911";

/// A route with a slave. `q` is the quote around the ids, if any.
fn route(master: &str, slave: &str, q: &str) -> String {
    Routes::new(&[("broker-a", 0, master), ("broker-a", 1, slave)]).with_id_quote(q).route_body()
}

fn cluster(master: &str, slave: &str) -> String {
    Routes::new(&[("broker-a", 0, master), ("broker-a", 1, slave)]).cluster_body()
}

/// Acts as a name server of 4.9.4 or later, which quotes ids for clients of those versions.
fn namesrv_script(received: &ReceivedRequest) -> Act {
    let quote = if received.request.header.version >= 401 { "\"" } else { "" };
    Act::Reply(match (received.code(), received.ext("topic").as_str()) {
        (105, "none") => Reply::code(17).remark("No topic route info"),
        (105, "Template") => {
            Reply::body(route(MASTER, "10.0.0.9:10911", quote).replace("perm\":6", "perm\":7"))
        }
        (105, _) => Reply::body(route(MASTER, "10.0.0.9:10911", quote)),
        (106, _) => Reply::body(cluster(MASTER, "10.0.0.9:10911")),
        _ => Reply::code(0),
    })
}

fn route_request(topic: &str, version: i32) -> Command {
    let mut request = Command::request(105, &[("topic", topic)], bytes(""));
    request.header.version = version;
    request
}

fn remark_of(command: &Command) -> String {
    String::from_utf8_lossy(&command.header.remark.clone().unwrap_or_default()).into_owned()
}

/// Expects the cached routes and cluster info, in the format for each client version.
async fn assert_served_from_cache(proxy: &TestFacade, client: &mut RawClient) {
    let [master, slave] = [0, 1].map(|id| proxy.endpoint_address(&broker("broker-a", id)));
    for (version, quote) in [(399, ""), (401, "\"")] {
        for topic in ["T", "TBW102"] {
            let response = client.call(route_request(topic, version), version).await;
            assert_eq!(response.header.code, 0, "{}", remark_of(&response));
            assert_eq!(response.body, route(&master, &slave, quote), "{topic} {version}");
        }
    }
    let response = client.call(Command::request(106, &[], bytes("")), 1).await;
    assert_eq!(response.body, cluster(&master, &slave));
}

#[tokio::test]
async fn serves_cached_routes_while_all_servers_are_down() {
    let (mut first, mut second) =
        (ScriptedPeer::start(namesrv_script).await, ScriptedPeer::start(namesrv_script).await);
    let proxy = TestFacade::start(&[first.address(), second.address()]).await;
    let mut client = proxy.client().await;
    for topic in ["T", "TBW102", "none"] {
        client.call(route_request(topic, 401), 1).await;
    }
    first.stop().await;
    assert_eq!(client.call(route_request("U", 401), 1).await.header.code, 0);
    assert_eq!(proxy.metrics.namesrv_last_known.get(), 0);
    second.stop().await;
    assert_served_from_cache(&proxy, &mut client).await;
    assert_eq!(proxy.metrics.namesrv_last_known.get(), 5);
    // A binary request gets a binary response.
    let mut binary = route_request("T", 399);
    binary.serialize = SerializeType::RocketMq;
    let response = client.call(binary, 1).await;
    assert_eq!((response.serialize, response.header.code), (SerializeType::RocketMq, 0));
    // Topics without a cached route get an error.
    for topic in ["none", "new"] {
        let response = client.call(route_request(topic, 399), 1).await;
        assert_eq!((response.header.code, response.body.len()), (1, 0));
        assert!(
            remark_of(&response).contains("no name server responded"),
            "{}",
            remark_of(&response)
        );
    }
    // A recovered name server takes precedence immediately.
    let _second =
        ScriptedPeer::start_at(second.socket_address(), |_| Act::Reply(Reply::body("{}"))).await;
    assert_eq!(client.call(route_request("T", 399), 1).await.body, "{}");
}

#[tokio::test]
async fn a_template_topic_is_not_served_from_the_cache() {
    let mut namesrv = ScriptedPeer::start(namesrv_script).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    for topic in ["T", "Template"] {
        assert_eq!(client.call(route_request(topic, 401), 1).await.header.code, 0);
    }
    namesrv.stop().await;
    let response = client.call(route_request("Template", 401), 1).await;
    assert_eq!((response.header.code, response.body.len()), (1, 0));
    assert_eq!(client.call(route_request("T", 401), 1).await.header.code, 0);
}

#[tokio::test]
async fn cached_ids_stay_unquoted_for_old_name_servers() {
    let mut old = ScriptedPeer::start(|received| {
        Act::Reply(match received.code() {
            105 => Reply::body(route(MASTER, "10.0.0.9:10911", "")),
            _ => Reply::body(cluster(MASTER, "10.0.0.9:10911")),
        })
    })
    .await;
    let proxy = TestFacade::start(&[old.address()]).await;
    let mut client = proxy.client().await;
    client.call(route_request("T", 401), 1).await;
    old.stop().await;
    let [master, slave] = [0, 1].map(|id| proxy.endpoint_address(&broker("broker-a", id)));
    assert_eq!(client.call(route_request("T", 401), 1).await.body, route(&master, &slave, ""));
}

#[tokio::test]
async fn known_outage_skips_the_full_timeout() {
    let mut only = ScriptedPeer::start(namesrv_script).await;
    let proxy = TestFacade::start(&[only.address()]).await;
    let mut client = proxy.client().await;
    client.call(route_request("T", 399), 1).await;
    only.stop().await;
    proxy.cluster.refresh().await;
    assert_eq!(client.call(route_request("T", 399), 1).await.header.code, 0);
    // The proxy's timeout for this server is longer than the test's.
    let silent = ScriptedPeer::start_at(only.socket_address(), |_| Act::Never).await;
    assert_eq!(client.call(route_request("T", 399), 1).await.header.code, 0);
    silent.until_requests(105, 1).await;
    assert_eq!(proxy.metrics.namesrv_last_known.get(), 2);
}

/// The broker's address changed after the route was cached. Every occurrence of the old address
/// still maps to the same proxy port, and each client gets the quoting that it expects.
#[tokio::test]
async fn a_route_of_a_broker_that_has_moved_is_still_served() {
    let body = |master: &str, slave: &str, quote: &str| {
        let filters = format!(r#""filterServerTable":{{"{master}":[]}}"#);
        route(master, slave, quote).replace(r#""filterServerTable":{}"#, &filters)
    };
    let (slave, moved) = ("10.0.0.9:10911", "10.0.0.7:10911");
    let mut only = ScriptedPeer::start(move |received| {
        let flag = received.ext("acceptStandardJsonOnly") == "true";
        let quote = if received.request.header.version >= 401 || flag { "\"" } else { "" };
        Act::Reply(match received.code() {
            105 => Reply::body(body(MASTER, slave, quote)),
            _ => Reply::body(cluster(MASTER, slave)),
        })
    })
    .await;
    let proxy = TestFacade::start(&[only.address()]).await;
    let mut client = proxy.client().await;
    let forms = [(399, "", ""), (317, "true", "\""), (317, "TRUE", "\""), (399, "false", "")];
    let form = |(version, flag, quote): (i32, &'static str, &'static str)| {
        let mut request = route_request("TBW102", version);
        if !flag.is_empty() {
            request.header.ext.set("acceptStandardJsonOnly".into(), flag.into());
        }
        (request, quote)
    };
    let (request, quote) = form(forms[1]);
    let response = client.call(request, 1).await;
    let [our_master, our_slave] = [0, 1].map(|id| proxy.endpoint_address(&broker("broker-a", id)));
    assert_eq!(response.body, body(&our_master, &our_slave, quote), "before the outage");

    only.script(move |_| Act::Reply(Reply::body(cluster(moved, slave))));
    proxy.cluster.refresh().await;
    only.stop().await;
    for (request, quote) in forms.map(form) {
        let response = client.call(request, 2).await;
        assert_eq!(response.header.code, 0, "{}", remark_of(&response));
        assert_eq!(response.body, body(&our_master, &our_slave, quote));
    }
    // The stale route does not revert the broker table.
    let table = proxy.cluster.watch().borrow().clone();
    assert_eq!(table[&broker("broker-a", 0)], moved);
}
