//! The facade's responses to clients.

use std::time::Duration;

use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;
use rocketmq_timer_proxy::remoting::header::FLAG_ONEWAY;
use rocketmq_timer_proxy::shutdown::Stage;
use rocketmq_timer_proxy::upstream::nameservers::NameServerSettings;
use tokio::net::TcpStream;

use super::{TestFacade, broker, long_timeouts, own_ip};
use crate::support::client::RawClient;
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::route::Routes;
use crate::support::{await_port_closed, bytes, with_timeout};

/// A 4.9.8 name server's response to a client older than 4.9.4, with unquoted ids.
fn route(address: &str) -> String {
    Routes::new(&[("broker-a", 0, address), ("broker-a", 1, "10.0.0.9:10911")]).route_body()
}

fn cluster(address: &str) -> String {
    Routes::single(address).cluster_body()
}

const MASTER: &str = "10.0.0.8:10911";

async fn upstream() -> ScriptedPeer {
    ScriptedPeer::name_server(&route(MASTER), &cluster(MASTER)).await
}

fn topic_request(code: i32) -> Command {
    Command::request(code, &[("topic", "T")], bytes(""))
}

fn remark_of(command: &Command) -> String {
    let remark = command.header.remark.clone().unwrap_or_default();
    String::from_utf8(remark.to_vec()).unwrap()
}

#[tokio::test]
async fn routes_list_proxy_ports_and_keep_other_bytes() {
    let namesrv = upstream().await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    for code in [105, 106] {
        let response = client.call(topic_request(code), 7).await;
        let master = proxy.endpoint_address(&broker("broker-a", 0));
        let slave = proxy.endpoint_address(&broker("broker-a", 1));
        let expected = match code {
            105 => route(&master).replace("10.0.0.9:10911", &slave),
            _ => cluster(&master),
        };
        assert_eq!(response.header.code, 0);
        assert_eq!(response.body, expected, "code {code}");
    }
    // The request was relayed unchanged, except for its opaque.
    let received = namesrv.requests_of(105).remove(0);
    let mut request = topic_request(105);
    request.header.opaque = received.request.header.opaque;
    assert_eq!(received.frame.bytes(), &request.encode());
}

#[tokio::test]
async fn ports_are_bound_before_they_are_advertised() {
    let namesrv = upstream().await;
    let mut proxy = TestFacade::start(&[namesrv.address()]).await;
    proxy.client().await.call(topic_request(105), 1).await;
    let port = proxy.port(&broker("broker-a", 0));
    TcpStream::connect((own_ip(), port)).await.unwrap();
    TcpStream::connect((own_ip(), port - 2)).await.unwrap();
    let endpoint = with_timeout("the endpoint", proxy.created.recv()).await.unwrap();
    assert_eq!(endpoint.broker, broker("broker-a", 0));
    assert_eq!(endpoint.target.borrow().as_deref(), Some(MASTER));
}

#[tokio::test]
async fn rewrites_304_address_without_prior_route_query() {
    let namesrv = ScriptedPeer::start(|received| {
        Act::Reply(match received.code() {
            106 => Reply::body(cluster(MASTER)),
            _ => Reply::body(r#"{"brokerAddr":"10.0.0.8:10911","topicList":["broker-a"]}"#),
        })
    })
    .await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let response = proxy.client().await.call(topic_request(304), 1).await;
    let advertised = proxy.endpoint_address(&broker("broker-a", 0));
    let expected = format!(r#"{{"brokerAddr":"{advertised}","topicList":["broker-a"]}}"#);
    assert_eq!(response.body, expected);
    // An address that belongs to no known broker is not advertised.
    namesrv.script(|received| {
        Act::Reply(match received.code() {
            106 => Reply::body(cluster(MASTER)),
            _ => Reply::body(r#"{"brokerAddr":"10.6.6.6:1","topicList":[]}"#),
        })
    });
    let response = proxy.client().await.call(topic_request(304), 1).await;
    assert_eq!((response.header.code, response.body.len()), (1, 0));
    assert!(
        remark_of(&response).contains("no proxy endpoint for 10.6.6.6:1"),
        "{}",
        remark_of(&response)
    );
}

#[tokio::test]
async fn other_responses_are_relayed_unchanged() {
    // Field order, whitespace and unknown fields that the proxy's encoder would not produce.
    let namesrv = ScriptedPeer::start(|received| {
        let opaque = received.request.header.opaque;
        let header = format!(
            r#"{{"version":409, "opaque":{opaque} ,"flag":1,"code":17,"remark":"No topic route info","x":[{{"opaque":1}}]}}"#
        );
        let mut frame = (4 + header.len() as u32 + 3).to_be_bytes().to_vec();
        frame.extend_from_slice(&(header.len() as u32).to_be_bytes());
        frame.extend_from_slice(header.as_bytes());
        frame.extend_from_slice(b"\0\xff\x01");
        Act::Raw(frame.into())
    })
    .await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    for code in [105, 206, 999] {
        client.send(topic_request(code), -3).await;
        let frame = client.response_frame(-3).await;
        let expected = r#"{"version":409, "opaque":-3 ,"flag":1,"code":17,"remark":"No topic route info","x":[{"opaque":1}]}"#;
        assert_eq!(frame.header(), expected.as_bytes());
        assert_eq!(frame.body().as_ref(), b"\0\xff\x01");
    }
}

#[tokio::test]
async fn binary_requests_get_binary_responses() {
    let namesrv = upstream().await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    let binary = |code| {
        let mut request = topic_request(code);
        request.serialize = SerializeType::RocketMq;
        request
    };
    let response = client.call(binary(105), 1).await;
    assert_eq!((response.serialize, response.header.code), (SerializeType::RocketMq, 0));
    let response = client.call(binary(103), 2).await;
    assert_eq!((response.serialize, response.header.code), (SerializeType::RocketMq, 3));
}

#[tokio::test]
async fn rejects_broker_only_requests() {
    let namesrv = upstream().await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    for code in [103, 104, 322] {
        let response = client.call(topic_request(code), code).await;
        let remark = format!(
            "rocketmq-timer-proxy: request code {code} is only for brokers; set the broker's \
             namesrvAddr to the real name servers"
        );
        assert_eq!((response.header.code, remark_of(&response)), (3, remark));
    }
    assert!(namesrv.requests().iter().all(|received| received.code() == 106));
}

#[tokio::test]
async fn matches_unordered_responses_despite_equal_opaques() {
    let namesrv = ScriptedPeer::start(|_| Act::Never).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let (mut first, mut second) = (proxy.client().await, proxy.client().await);
    for opaque in 0..20 {
        let request = |who: &str| Command::request(206, &[("who", who)], bytes(""));
        first.send(request("first"), opaque).await;
        second.send(request("second"), opaque).await;
    }
    let mut received = namesrv.until_requests(206, 40).await;
    received.reverse();
    for request in &received {
        namesrv.respond(request, &Reply::body(request.ext("who")));
    }
    for opaque in 0..20 {
        assert_eq!(first.response(opaque).await.body, "first");
        assert_eq!(second.response(opaque).await.body, "second");
    }
}

#[tokio::test]
async fn serves_pipelined_requests_beyond_in_flight_limit() {
    let namesrv = upstream().await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client = proxy.client().await;
    let mut burst = Vec::new();
    for opaque in 0..500 {
        let mut request = topic_request(105);
        request.header.opaque = opaque;
        burst.extend_from_slice(&request.encode());
    }
    client.send_bytes(&burst).await;
    for opaque in 0..500 {
        assert_eq!(client.response(opaque).await.header.code, 0);
    }
}

#[tokio::test]
async fn writes_reach_all_servers_and_report_first_failure() {
    let (first, mut second) = (upstream().await, upstream().await);
    let proxy = TestFacade::start(&[first.address(), second.address()]).await;
    let mut client = proxy.client().await;
    for code in [100, 102, 205, 216, 318, 327] {
        assert_eq!(client.call(topic_request(code), 1).await.header.code, 0);
        for namesrv in [&first, &second] {
            assert_eq!(namesrv.requests_of(code).len(), 1, "code {code}");
        }
    }
    second.script(|_| Act::Reply(Reply::code(22).remark("no such key")));
    let response = client.call(topic_request(102), 2).await;
    let expected = format!(
        "rocketmq-timer-proxy: name server {} rejected the request: no such key",
        second.address()
    );
    assert_eq!((response.header.code, remark_of(&response)), (22, expected));
    second.stop().await;
    let response = client.call(topic_request(102), 3).await;
    assert_eq!(response.header.code, 1);
    let address = second.address();
    let expected = format!(
        "rocketmq-timer-proxy: name server {address} failed: cannot connect to {address}: Connection refused (os error 111)"
    );
    assert_eq!(remark_of(&response), expected);
    assert_eq!(first.requests_of(102).len(), 3);
}

#[tokio::test]
async fn reports_cause_when_no_name_server_responds() {
    let mut namesrv = ScriptedPeer::start(|_| Act::Never).await;
    let address = namesrv.address();
    namesrv.stop().await;
    let proxy = TestFacade::start(std::slice::from_ref(&address)).await;
    let mut client = proxy.client().await;
    for code in [105, 106, 206] {
        let response = client.call(topic_request(code), 1).await;
        assert_eq!(response.header.code, 1);
        let why = format!("cannot connect to {address}: Connection refused (os error 111)");
        let expected = format!(
            "rocketmq-timer-proxy: no name server responded: {why}; tried: {address} ({why})"
        );
        assert_eq!(remark_of(&response), expected);
    }
}

#[tokio::test]
async fn route_query_fails_when_port_range_is_full() {
    let namesrv = upstream().await;
    let ports = BrokerPorts::Range(24_100, 24_102);
    let proxy = TestFacade::with(&[namesrv.address()], ports, long_timeouts()).await;
    let response = proxy.client().await.call(topic_request(105), 1).await;
    let expected = "rocketmq-timer-proxy: no free pair of ports in --broker-ports for broker broker-a (id 1, \
         DefaultCluster); widen the range";
    assert_eq!((response.header.code, remark_of(&response).as_str()), (1, expected));
    assert_eq!(response.body.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn oneway_and_unknown_requests_get_no_response() {
    let namesrv = ScriptedPeer::start(|received| match received.code() {
        105 => Act::Reply(Reply::body(route(MASTER))),
        _ => Act::Never,
    })
    .await;
    let settings =
        NameServerSettings { answer_within: Duration::from_millis(50), ..long_timeouts() };
    let proxy = TestFacade::with(&[namesrv.address()], BrokerPorts::Any, settings).await;
    let mut client = proxy.client().await;
    for code in [103, 9_999] {
        let mut oneway = topic_request(code);
        oneway.header.flag = FLAG_ONEWAY;
        client.send(oneway, code).await;
    }
    client.send(topic_request(9_998), 3).await;
    namesrv.until_requests(9_999, 1).await;
    namesrv.until_requests(9_998, 1).await;
    // Expired requests no longer count toward the in-flight limit.
    for opaque in 1_000..1_100 {
        client.send(topic_request(9_998), opaque).await;
    }
    assert_eq!(client.call(topic_request(105), 5_000).await.header.code, 0);
    assert_eq!(namesrv.requests_of(103).len(), 0);
}

#[tokio::test]
async fn shutdown_closes_port_then_finishes_requests() {
    let namesrv = ScriptedPeer::start(|_| Act::Never).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let (mut idle, mut busy) = (proxy.client().await, proxy.client().await);
    busy.send(topic_request(206), 1).await;
    let held = namesrv.until_requests(206, 1).await.remove(0);
    proxy.stop.enter(Stage::LameDuck);
    await_port_closed(proxy.address.parse().unwrap()).await;
    // Open connections are still served.
    idle.send(topic_request(206), 2).await;
    let second = namesrv.until_requests(206, 2).await.remove(1);
    namesrv.respond(&second, &Reply::body("served"));
    assert_eq!(idle.response(2).await.body, "served");
    proxy.stop.enter(Stage::Draining);
    idle.expect_closed().await;
    namesrv.respond(&held, &Reply::body("held"));
    assert_eq!(busy.response(1).await.body, "held");
    busy.expect_closed().await;
    with_timeout("the facade to stop", proxy.task).await.unwrap();
}

#[tokio::test]
async fn last_shutdown_stage_closes_open_connections() {
    let namesrv = ScriptedPeer::start(|_| Act::Never).await;
    let proxy = TestFacade::start(&[namesrv.address()]).await;
    let mut client: RawClient = proxy.client().await;
    client.send(topic_request(206), 1).await;
    namesrv.until_requests(206, 1).await;
    proxy.stop.enter(Stage::Draining);
    proxy.stop.enter(Stage::Cut);
    client.expect_closed().await;
    with_timeout("the facade to stop", proxy.task).await.unwrap();
}
