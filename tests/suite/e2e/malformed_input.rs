//! Malformed input on broker and name server ports. The proxy closes the connection, allocates
//! nothing based on a declared length alone, and keeps serving other clients.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use tokio::io::AsyncWriteExt;

use super::harness::{Proxy, TestClock, hold_all, until};
use crate::support::bytes;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};

const HTTP_1: &str = "an HTTP/1 request";
const HTTP_2: &str = "an HTTP/2 preface (a gRPC client?)";
const TLS: &str = "a TLS handshake";
const PROXY: &str = "a PROXY protocol header";

/// Inputs and their rejection labels on a broker port. The name server port has specific labels
/// only for recognized protocols.
fn garbage() -> Vec<(Vec<u8>, &'static str)> {
    let hello = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0x5a; 500]].concat();
    let mut garbage: Vec<(Vec<u8>, &str)> = [
        (&b"GET / HTTP/1.1\r\nHost: broker:10911\r\n\r\n"[..], HTTP_1),
        (b"POST /send HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc", HTTP_1),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x12\x04\0\0\0\0\0", HTTP_2),
        (&hello, TLS),
        (b"PROXY TCP4 10.0.0.1 10.0.0.2 56324 10911\r\n", PROXY),
        (b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x01\x0a\0\0\x02\xdc\x04\x2a\x9f", PROXY),
        (b"\0\0\0\0", "frame too short"),
        (b"\0\0\0\x03\0\0\0", "frame too short"),
        (b"\x7f\xff\xff\xff", "frame too long"),
        (b"\xff\xff\xff\xff", "frame too long"),
        (b"\x08\0\0\x01", "frame too long"),
        (b"\0\0\0\x0a\0\0\0\x07", "header longer than its frame"),
        (b"\0\0\0\x04\x02\0\0\0", "unknown serialize type"),
    ]
    .map(|(bytes, label)| (bytes.to_vec(), label))
    .into();
    let mut random = StdRng::seed_from_u64(crate::support::seed::seed());
    for _ in 0..20 {
        let mut noise: Vec<u8> =
            (0..random.random_range(4..5_000)).map(|_| random.random()).collect();
        // Exceeds every valid length and matches no known protocol.
        noise[0] = random.random_range(0x80..=0xff);
        garbage.push((noise, "frame too long"));
    }
    garbage
}

/// Writes one byte at a time, and stops if the peer closes the connection.
async fn write_bytewise(client: &mut RawClient, bytes: &[u8]) {
    for byte in bytes {
        if client.socket.write_all(&[*byte]).await.is_err() {
            return;
        }
    }
}

struct HealthyClients {
    broker: RawClient,
    namesrv: RawClient,
    calls: i32,
}

impl HealthyClients {
    async fn new(proxy: &Proxy) -> Self {
        Self { broker: proxy.client().await, namesrv: proxy.namesrv_client().await, calls: 0 }
    }

    async fn assert_served(&mut self) {
        self.calls += 1;
        let plain = self.broker.call(send_v2("Orders", 0, "", "plain"), self.calls).await;
        assert_eq!(plain.header.code, 0);
        let namesrv = self.namesrv.call(Command::request(106, &[], bytes("")), self.calls).await;
        assert_eq!(namesrv.header.code, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_input_closes_only_its_own_connection() {
    let broker = ScriptedPeer::start(|seen| match seen.code() {
        11 => Act::Never,
        _ => Act::Reply(Reply::stored(0, 0)),
    })
    .await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut healthy = HealthyClients::new(&proxy).await;
    // This long poll stays pending throughout the test.
    let mut waiting = proxy.client().await;
    waiting.send(Command::request(11, &[], bytes("")), 77).await;
    let poll = broker.until_requests(11, 1).await.remove(0);
    let rejected = &proxy.metrics.session_rejected;
    for (bytes, label) in garbage() {
        let namesrv_label =
            if [HTTP_1, HTTP_2, TLS, PROXY].contains(&label) { label } else { "not a frame" };
        let before = [count(rejected, label), count(rejected, namesrv_label)];
        for bytewise in [false, true] {
            let clients = [proxy.client().await, proxy.namesrv_client().await];
            for mut client in clients {
                if bytewise {
                    write_bytewise(&mut client, &bytes[..bytes.len().min(64)]).await;
                } else {
                    client.send_bytes(&bytes).await;
                }
                client.expect_closed().await;
            }
        }
        let increase =
            || [count(rejected, label) - before[0], count(rejected, namesrv_label) - before[1]];
        let expected = if label == namesrv_label { [4, 4] } else { [2, 2] };
        until(label, || increase() == expected).await;
        healthy.assert_served().await;
    }
    // Garbage after a valid frame also closes the connection, but without protocol detection.
    for mut client in [proxy.client().await, proxy.namesrv_client().await] {
        let before = count(rejected, HTTP_1);
        assert_eq!(client.call(Command::request(106, &[], bytes("")), 1).await.header.code, 0);
        client.send_bytes(b"GET / HTTP/1.1\r\n\r\n").await;
        client.expect_closed().await;
        assert_eq!(count(rejected, HTTP_1), before);
    }
    // A malformed header that mentions a delay is not relayed: the message could arrive early.
    let header = br#"{"extFields":{"i":"DELAY\u00013"#;
    let len = u8::try_from(header.len()).unwrap();
    let mut client = proxy.client().await;
    client.send_bytes(&[&[0, 0, 0, 4 + len, 0, 0, 0, len], &header[..]].concat()).await;
    client.expect_closed().await;
    assert_eq!(count(rejected, "unreadable delayed send"), 1);
    let mut client = proxy.namesrv_client().await;
    client.send_bytes(b"\0\0\0\x08\0\0\0\x04nope").await;
    client.expect_closed().await;
    healthy.assert_served().await;
    // None of the malformed input reached the broker.
    let unexpected: Vec<_> = broker
        .requests()
        .iter()
        .map(|s| s.code())
        .filter(|c| ![11, 106, 310].contains(c))
        .collect();
    assert!(unexpected.is_empty(), "{unexpected:?}");
    broker.respond(&poll, &Reply::code(19));
    assert_eq!(waiting.response(77).await.header.code, 19);
    drop((waiting, healthy));
    proxy.stop().await;
}

/// Reads a field of `/proc/self/status`, in MiB.
fn status_mib(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let kib: u64 = line.trim_start_matches(':').trim().trim_end_matches(" kB").parse().unwrap();
    kib / 1_024
}

/// The bounds are loose because other tests share this process. Allocating 100 declared lengths of
/// 2 GiB would still far exceed them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_lengths_and_idle_connections_use_little_memory() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut healthy = HealthyClients::new(&proxy).await;
    let before = [status_mib("VmPeak"), status_mib("VmRSS")];
    for _ in 0..50 {
        for mut client in [proxy.client().await, proxy.namesrv_client().await] {
            client.send_bytes(b"\x7f\xff\xff\xff\0\x7f\xff\xff").await;
            client.expect_closed().await;
        }
    }
    // Declare the maximum frame length, then send only the header.
    let header = br#"{"code":310,"opaque":1,"extFields":{"b":"T","i":"DELAY\u00013"}}"#;
    let prefix = [0, 0xff, 0xff, 0xfc, 0, 0, 0, u8::try_from(header.len()).unwrap()];
    let partial = [&prefix[..], header].concat();
    let plain = [&prefix[..7], &[2], b"{}"].concat();
    let mut idle = Vec::new();
    // Exceed the frame budget. Large frames wait for it, but small frames must still pass.
    for _ in 0..8 {
        let (mut client, mut namesrv) = (proxy.client().await, proxy.namesrv_client().await);
        client.send_bytes(&partial).await;
        namesrv.send_bytes(&partial[..40]).await;
        idle.extend([client, namesrv]);
    }
    for _ in 0..50 {
        let mut client = proxy.client().await;
        client.send_bytes(&plain).await;
        idle.push(client);
    }
    for _ in 0..200 {
        idle.push(proxy.client().await);
        idle.push(proxy.namesrv_client().await);
    }
    healthy.assert_served().await;
    hold_all(&mut healthy.broker, vec![send_v2("Orders", 0, "DELAY\u{1}3", "x")]).await;
    let after = [status_mib("VmPeak"), status_mib("VmRSS")];
    assert!(after[0] < before[0] + 8_192, "VmPeak in MiB: {} -> {}", before[0], after[0]);
    assert!(after[1] < before[1] + 256, "VmRSS in MiB: {} -> {}", before[1], after[1]);
    drop(idle);
    let open = &proxy.metrics.session_open;
    until("the idle sessions to close", || open.get() == 1).await;
    healthy.assert_served().await;
    drop(healthy);
    proxy.stop().await;
}
