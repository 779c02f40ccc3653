//! Tests `--on-store-failure` with a data directory that fails while the proxy runs.

use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use tokio::io::AsyncWriteExt;

use crate::harness::{Rig, door_at, get, look};
use crate::support::client::{RawClient, send_v2};

/// Enough far messages to force a write to slot files with the minimum `--near-memory`.
const ENOUGH: i32 = 600;

/// Starts a proxy and deletes its `far/` directory, so that writing slot files fails.
async fn failing(flags: &[&str]) -> (Rig, RawClient) {
    let flags: Vec<_> = ["--near-memory", "64KiB"].iter().chain(flags).copied().collect();
    let rig = Rig::start(3, &flags).await;
    let client = RawClient::connect(door_at(&rig.proxy.namesrv).await).await;
    std::fs::remove_dir_all(rig.data_dir().join("far")).unwrap();
    (rig, client)
}

fn far(number: i32) -> Command {
    let mut send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}86400", "far");
    send.header.opaque = number;
    send
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_store_refuses_holds_and_everything_else_goes_on() {
    let (rig, mut client) = failing(&[]).await;
    for number in 0..ENOUGH {
        client.send_bytes(&far(number).encode()).await;
    }
    for number in 0..ENOUGH {
        // Sends are accepted before the failure and rejected after it.
        let code = client.answer(number).await.header.code;
        assert!(matches!(code, 0 | 2), "{code}");
    }
    look("the failure", async || get(&rig.proxy.admin, "/ready").await.0 == 503).await;
    let refused = client.call(send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}1", "held"), 1_000).await;
    assert_eq!(refused.header.code, 2, "{:?}", refused.header.remark);
    let relayed = client.call(send_v2("Orders", 0, "", "relayed"), 1_001).await;
    assert_eq!(relayed.header.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_store_stops_the_process_where_that_is_wanted() {
    let (mut rig, mut client) = failing(&["--on-store-failure", "exit"]).await;
    for number in 0..ENOUGH {
        // The process may stop before it has read all of them.
        if client.socket.write_all(&far(number).encode()).await.is_err() {
            break;
        }
    }
    let status = rig.proxy.exit_within(Duration::from_secs(15));
    let log = rig.proxy.log();
    assert_eq!(status.code(), Some(1), "{log}");
    let last = log.lines().last().unwrap();
    assert!(last.starts_with("error: the store failed, and --on-store-failure is exit: "), "{log}");
}
