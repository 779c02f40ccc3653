//! Writes that go to every name server succeed only if all of them succeed.

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;
use rocketmq_timer_proxy::remoting::header::FLAG_ONEWAY;

use super::TestFacade;
use crate::support::bytes;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer};

const WRITES: [i32; 6] = [100, 102, 205, 216, 318, 327];

/// A write with fields, a body and a non-default version, all of which must be preserved.
fn write(code: i32, form: SerializeType) -> Command {
    let fields = [("namespace", "ORDER_TOPIC_CONFIG"), ("key", "T"), ("value", "broker-a:4;b:2")];
    let mut request = Command::request(code, &fields, bytes("a=b\nc=\u{e9}\n"));
    request.header.version = 399;
    request.serialize = form;
    request
}

fn remark(response: &Command) -> String {
    let remark = response.header.remark.clone().unwrap_or_default();
    String::from_utf8(remark.to_vec()).unwrap()
}

async fn server_replying(code: i32, text: &'static str) -> ScriptedPeer {
    ScriptedPeer::start(move |_| Act::Reply(Reply::code(code).remark(text))).await
}

#[tokio::test]
async fn each_write_reaches_every_name_server_unchanged() {
    let three =
        [server_replying(0, "").await, server_replying(0, "").await, server_replying(0, "").await];
    let proxy = TestFacade::start(&three.each_ref().map(ScriptedPeer::address)).await;
    let mut client = proxy.client().await;
    for form in [SerializeType::Json, SerializeType::RocketMq] {
        for code in WRITES {
            three.iter().for_each(ScriptedPeer::clear_requests);
            let response = client.call(write(code, form), code).await;
            assert_eq!((response.header.code, response.serialize), (0, form), "code {code}");
            for namesrv in &three {
                let [received] = &namesrv.requests_of(code)[..] else {
                    panic!("expected one request with code {code}")
                };
                let mut expected = write(code, form);
                expected.header.opaque = received.request.header.opaque;
                assert_eq!(received.frame.bytes(), &expected.encode(), "code {code}");
            }
        }
    }
}

/// Every server is tried, regardless of which ones fail.
#[tokio::test]
async fn returns_first_failure_in_address_order() {
    let good = server_replying(0, "").await;
    let (bad, worse) =
        (server_replying(22, "no such key").await, server_replying(1, "disk full").await);
    let dead = FaultRelay::start(good.address()).await;
    dead.set(Fault::Refuse).await;
    let all = [good.address(), bad.address(), worse.address(), dead.address()];
    let rejected = |address: &str, why: &str| {
        format!("rocketmq-timer-proxy: name server {address} rejected the request: {why}")
    };
    let connect_failure = format!(
        "rocketmq-timer-proxy: name server {} failed: cannot connect to {}: Connection refused (os error 111)",
        all[3], all[3]
    );
    let bad_error = (22, rejected(&all[1], "no such key"));
    let worse_error = (1, rejected(&all[2], "disk full"));
    let dead_error = (1, connect_failure);
    for (order, expected) in [
        ([0, 1, 2], &bad_error),
        ([1, 0, 2], &bad_error),
        ([0, 2, 1], &worse_error),
        ([2, 1, 0], &worse_error),
        ([3, 0, 1], &dead_error),
        ([0, 3, 2], &dead_error),
        ([0, 1, 3], &bad_error),
    ] {
        let proxy = TestFacade::start(&order.map(|i| all[i].clone())).await;
        let mut client = proxy.client().await;
        for code in WRITES {
            [&good, &bad, &worse].into_iter().for_each(ScriptedPeer::clear_requests);
            let response = client.call(write(code, SerializeType::Json), 1).await;
            let actual = (response.header.code, remark(&response));
            assert_eq!(&actual, expected, "{order:?} code {code}");
            for i in order.into_iter().filter(|i| *i != 3) {
                let peer = [&good, &bad, &worse][i];
                assert_eq!(peer.requests_of(code).len(), 1, "{order:?} code {code}");
            }
        }
    }
}

/// An unreachable server must not keep the write from reaching the others.
#[tokio::test]
async fn oneway_write_reaches_every_name_server() {
    let good = [server_replying(0, "").await, server_replying(0, "").await];
    let dead = FaultRelay::start(good[0].address()).await;
    dead.set(Fault::Refuse).await;
    let proxy = TestFacade::start(&[dead.address(), good[0].address(), good[1].address()]).await;
    let mut client = proxy.client().await;
    for code in WRITES {
        let mut oneway = write(code, SerializeType::Json);
        oneway.header.flag = FLAG_ONEWAY;
        client.send(oneway, code).await;
        for namesrv in &good {
            namesrv.until_requests(code, 1).await;
        }
    }
    for code in WRITES {
        let counts = good.each_ref().map(|namesrv| namesrv.requests_of(code).len());
        assert_eq!(counts, [1, 1], "code {code}");
    }
}
