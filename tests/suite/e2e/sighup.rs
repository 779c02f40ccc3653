//! SIGHUP reloads the proxy's files, and never ends it.

use rustix::process::Signal;

use super::binary::settings;
use super::harness::{namesrv_for, until};
use crate::support::http::request;
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;
use crate::support::{TEST_TIMEOUT, with_timeout};

async fn until_logged(proxy: &ProxyProcess, text: &str, times: usize) {
    until(text, || proxy.log().matches(text).count() >= times).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloads_files_without_waiting_for_the_next_poll() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens");
    let token = |number: usize| format!("a-token-with-number-{number}");
    let write = |number| std::fs::write(&file, format!("ops full {}", token(number))).unwrap();
    write(0);
    let flags = ["--admin-token-file", file.to_str().unwrap()];
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()).flags(&flags));
    let status = async |number| {
        let bearer = format!("Bearer {}", token(number));
        request(&proxy.admin, "GET", "/api/v1/status", &[("authorization", &bearer)], "")
            .await
            .status
    };
    // The polls alone, 5 s apart, would take longer than the timeout.
    with_timeout("eight reloads", async {
        for number in 1..=8 {
            write(number);
            proxy.signal(Signal::HUP);
            until_logged(&proxy, "SIGHUP", number).await;
            while status(number).await != 200 {}
            assert_eq!(status(number - 1).await, 401);
        }
    })
    .await;

    std::fs::write(&file, "invalid").unwrap();
    for _ in 0..2 {
        let failures = proxy.log().matches("reload failed").count();
        proxy.signal(Signal::HUP);
        until_logged(&proxy, "reload failed", failures + 1).await;
    }
    assert_eq!(status(8).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupts_neither_startup_nor_shutdown() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let mut proxy =
        ProxyProcess::start(settings(&namesrv, dir.path()).flags(&["--lame-duck", "3s"]));
    proxy.kill();
    proxy.spawn();
    until_logged(&proxy, "effective configuration", 2).await;
    proxy.signal(Signal::HUP);
    proxy.await_ready();
    until_logged(&proxy, "SIGHUP", 1).await;

    proxy.terminate();
    until_logged(&proxy, "stopping", 1).await;
    proxy.signal(Signal::HUP);
    assert_eq!(proxy.exit_within(TEST_TIMEOUT).code(), Some(0));
    assert_eq!(proxy.log().matches("SIGHUP").count(), 2);
}
