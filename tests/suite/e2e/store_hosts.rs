//! Which consumers get the proxy as the store host of their messages.

use std::net::SocketAddr;

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;

use super::binary::settings;
use super::harness::namesrv_for;
use super::transactions::encode_stored;
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, ack_sends};
use crate::support::ports::ReservedPorts;
use crate::support::process::ProxyProcess;

fn respond(request: &ReceivedRequest) -> Act {
    match request.code() {
        11 => Act::Reply(Reply::body(encode_stored(0, "Orders", 0, "", b"body"))),
        _ => ack_sends(request),
    }
}

/// Those of the master and the slave.
async fn broker_ports(proxy: &ProxyProcess) -> Vec<u16> {
    let mut client = RawClient::connect(&proxy.namesrv).await;
    let cluster = client.call(Command::request(106, &[], bytes("")), 1).await;
    let addresses = broker_addresses(&cluster.body).unwrap().into_values();
    addresses.map(|it| it.rsplit(':').next().unwrap().parse().unwrap()).collect()
}

async fn store_host(port: u16, (language, version, group): (&'static str, i32, &str)) -> String {
    let mut pull = Command::request(11, &[("consumerGroup", group)], bytes(""));
    (pull.header.language, pull.header.version) = (language.into(), version);
    let body = RawClient::connect(("127.0.0.1", port)).await.call(pull, 1).await.body;
    let [ip @ .., _, _, high, low] = <[u8; 8]>::try_from(&body[64..72]).unwrap();
    SocketAddr::from((ip, u16::from_be_bytes([high, low]))).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_consumers_that_need_it_get_the_masters_port() {
    let (master, slave) = (ScriptedPeer::start(respond).await, ScriptedPeer::start(respond).await);
    let namesrv =
        namesrv_for(&[("broker-a", 0, &master.address()), ("broker-a", 1, &slave.address())]).await;
    let (dir, ports) = (tempfile::tempdir().unwrap(), ReservedPorts::new(8));
    let range = |first| format!("{first}-{}", first + 3);
    let mut settings = settings(&namesrv, dir.path());
    settings.broker_ports = range(ports.first);
    let earlier = broker_ports(&ProxyProcess::start(settings.clone())).await;

    // The earlier ports become those of the external clients, as in the chart.
    settings.broker_ports = range(ports.first + 4);
    let proxy = ProxyProcess::start(settings.flags(&[
        "--retry-delays=pay=1h",
        "--advertise=localhost",
        "--external-listen=127.0.0.1:0",
        "--external-advertise=127.0.0.9",
        "--external-broker-ports=31000-31003",
        &format!("--external-local-ports={}", range(ports.first)),
    ]));
    assert_eq!(broker_ports(&proxy).await, [earlier[0] + 4, earlier[1] + 4]);
    let broker = "127.0.0.1:10911";
    let internal = &*format!("127.0.0.1:{}", earlier[0] + 4);
    let external = &*format!("127.0.0.9:{}", earlier[0] - ports.first + 31_000);
    for (client, expected) in [
        (("JAVA", 413, "pay"), [internal, external]),
        (("JAVA", 473, "pay"), [internal, external]),
        (("JAVA", 441, "other"), [broker, external]),
        (("JAVA", 407, "pay"), [broker, broker]),
        (("JAVA", 475, "pay"), [broker, broker]),
        (("GO", 317, "pay"), [broker, external]),
        (("CPP", 333, "pay"), [broker, broker]),
        (("CPP", 63, "other"), [broker, external]),
        (("CPP", 63, "pay"), [broker, external]),
    ] {
        for port in earlier.iter().flat_map(|main| [*main, main - 2]) {
            assert_eq!(
                [store_host(port + 4, client).await, store_host(port, client).await],
                expected,
                "{client:?}"
            );
        }
        let status = proxy.admin_get("/api/v1/status");
        assert_eq!(
            status.contains("retry-delays-ignored"),
            client == ("CPP", 63, "pay"),
            "{status}"
        );
    }
}
