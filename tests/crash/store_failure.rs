//! Tests `--on-store-failure` with a data directory that fails while the proxy runs.

use rocketmq_timer_proxy::remoting::command::Command;
use tokio::io::AsyncWriteExt;

use crate::harness::{Harness, broker_endpoint, get, poll_until};
use crate::support::TEST_TIMEOUT;
use crate::support::client::{RawClient, send_v2};

/// Enough far messages to force a write to slot files with the minimum `--near-memory`.
const FAR_MESSAGES: i32 = 600;

/// Starts a proxy and deletes its `far/` directory, so that writing slot files fails.
async fn start_with_failing_store(flags: &[&str]) -> (Harness, RawClient) {
    let flags: Vec<_> = ["--near-memory", "64KiB"].iter().chain(flags).copied().collect();
    let harness = Harness::start(3, &flags).await;
    let client = RawClient::connect(broker_endpoint(&harness.proxy.namesrv).await).await;
    std::fs::remove_dir_all(harness.data_dir().join("far")).unwrap();
    (harness, client)
}

fn far_send(number: i32) -> Command {
    let mut send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}86400", "far");
    send.header.opaque = number;
    send
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_store_rejects_holds_but_keeps_relaying() {
    let (harness, mut client) = start_with_failing_store(&[]).await;
    for number in 0..FAR_MESSAGES {
        client.send_bytes(&far_send(number).encode()).await;
    }
    for number in 0..FAR_MESSAGES {
        // Sends are accepted before the failure and rejected after it.
        let code = client.response(number).await.header.code;
        assert!(matches!(code, 0 | 2), "{code}");
    }
    poll_until("the failure", async || get(&harness.proxy.admin, "/ready").await.0 == 503).await;
    let rejected = client.call(send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}1", "held"), 1_000).await;
    assert_eq!(rejected.header.code, 2, "{:?}", rejected.header.remark);
    let relayed = client.call(send_v2("Orders", 0, "", "relayed"), 1_001).await;
    assert_eq!(relayed.header.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_store_exits_the_process_when_configured() {
    let (mut harness, mut client) = start_with_failing_store(&["--on-store-failure", "exit"]).await;
    for number in 0..FAR_MESSAGES {
        // The process may stop before it has read all of them.
        if client.socket.write_all(&far_send(number).encode()).await.is_err() {
            break;
        }
    }
    let status = harness.proxy.exit_within(TEST_TIMEOUT);
    let log = harness.proxy.log();
    assert_eq!(status.code(), Some(1), "{log}");
    let last = log.lines().last().unwrap();
    assert!(last.starts_with("error: the store failed, and --on-store-failure is exit: "), "{log}");
}
