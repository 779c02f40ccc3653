//! Writes that go to every name server succeed only if all of them succeed.

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;
use rocketmq_timer_proxy::remoting::header::FLAG_ONEWAY;

use super::Proxy;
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

fn remark(answer: &Command) -> String {
    let remark = answer.header.remark.clone().unwrap_or_default();
    String::from_utf8(remark.to_vec()).unwrap()
}

async fn answering(code: i32, said: &'static str) -> ScriptedPeer {
    ScriptedPeer::start(move |_| Act::Reply(Reply::code(code).remark(said))).await
}

#[tokio::test]
async fn each_write_arrives_whole_at_every_name_server() {
    let three = [answering(0, "").await, answering(0, "").await, answering(0, "").await];
    let proxy = Proxy::start(&three.each_ref().map(ScriptedPeer::address)).await;
    let mut client = proxy.client().await;
    for form in [SerializeType::Json, SerializeType::RocketMq] {
        for code in WRITES {
            three.iter().for_each(ScriptedPeer::forget);
            let answer = client.call(write(code, form), code).await;
            assert_eq!((answer.header.code, answer.serialize), (0, form), "code {code}");
            for names in &three {
                let [seen] = &names.requests_of(code)[..] else {
                    panic!("expected one request with code {code}")
                };
                let mut expected = write(code, form);
                expected.header.opaque = seen.request.header.opaque;
                assert_eq!(seen.frame.bytes(), &expected.encode(), "code {code}");
            }
        }
    }
}

/// Every server is tried, regardless of which ones fail.
#[tokio::test]
async fn the_first_failure_in_the_order_of_the_addresses_is_the_answer() {
    let good = answering(0, "").await;
    let (bad, worse) = (answering(22, "no such key").await, answering(1, "disk full").await);
    let dead = FaultRelay::start(good.address()).await;
    dead.set(Fault::Refuse).await;
    let all = [good.address(), bad.address(), worse.address(), dead.address()];
    let refused = |address: &str, why: &str| {
        format!("rocketmq-timer-proxy: name server {address} rejected the request: {why}")
    };
    let lost = format!(
        "rocketmq-timer-proxy: name server {} failed: cannot connect to {}: Connection refused (os error 111)",
        all[3], all[3]
    );
    let of_bad = (22, refused(&all[1], "no such key"));
    let of_worse = (1, refused(&all[2], "disk full"));
    let of_dead = (1, lost);
    for (order, expected) in [
        ([0, 1, 2], &of_bad),
        ([1, 0, 2], &of_bad),
        ([0, 2, 1], &of_worse),
        ([2, 1, 0], &of_worse),
        ([3, 0, 1], &of_dead),
        ([0, 3, 2], &of_dead),
        ([0, 1, 3], &of_bad),
    ] {
        let proxy = Proxy::start(&order.map(|i| all[i].clone())).await;
        let mut client = proxy.client().await;
        for code in WRITES {
            [&good, &bad, &worse].into_iter().for_each(ScriptedPeer::forget);
            let answer = client.call(write(code, SerializeType::Json), 1).await;
            let said = (answer.header.code, remark(&answer));
            assert_eq!(&said, expected, "{order:?} code {code}");
            for i in order.into_iter().filter(|i| *i != 3) {
                let peer = [&good, &bad, &worse][i];
                assert_eq!(peer.requests_of(code).len(), 1, "{order:?} code {code}");
            }
        }
    }
}

/// An unreachable server must not keep the write from reaching the others.
#[tokio::test]
async fn a_write_without_an_answer_reaches_every_name_server_too() {
    let good = [answering(0, "").await, answering(0, "").await];
    let dead = FaultRelay::start(good[0].address()).await;
    dead.set(Fault::Refuse).await;
    let proxy = Proxy::start(&[dead.address(), good[0].address(), good[1].address()]).await;
    let mut client = proxy.client().await;
    for code in WRITES {
        let mut oneway = write(code, SerializeType::Json);
        oneway.header.flag = FLAG_ONEWAY;
        client.send(oneway, code).await;
        for names in &good {
            names.until_requests(code, 1).await;
        }
    }
    for code in WRITES {
        let times = good.each_ref().map(|names| names.requests_of(code).len());
        assert_eq!(times, [1, 1], "code {code}");
    }
}
