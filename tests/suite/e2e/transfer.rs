//! Export, import and evacuation transfer each held message exactly once.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;
use tokio::task::spawn_blocking;

use super::harness::{Proxy, START, TestClock, hold_all, namesrv_for};
use super::timer_api::order;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;
use crate::support::{TEST_TIMEOUT, refusing_address, with_timeout};

/// Runs a CLI command. Returns its stdout, stderr and exit code.
async fn run_cli(proxy: &Proxy, args: &[&str]) -> (String, String, Option<i32>) {
    run_cli_at(proxy.app.admin, args).await
}

async fn run_cli_at(admin: SocketAddr, args: &[&str]) -> (String, String, Option<i32>) {
    let mut command = Command::new(crate::BINARY);
    command.args(args).args(["--admin", &admin.to_string()]);
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr), output.status.code())
}

fn bodies(broker: &ScriptedPeer) -> Vec<Vec<u8>> {
    let mut bodies: Vec<_> =
        broker.requests_of(310).iter().map(|seen| seen.request.body.to_vec()).collect();
    bodies.sort();
    bodies
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_import_holds_each_exported_message_once() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let source = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let orders = (0..7).map(|n| order(n, "close", 60_000 * (n + 1))).collect();
    hold_all(&mut source.client().await, orders).await;

    // Without peers, there is no note on them.
    let (_, output, code) = run_cli(&source, &["export", "--local"]).await;
    assert!(!output.contains("peers") && code == Some(0), "{output}");
    let (mut file, output, code) = run_cli(&source, &["export"]).await;
    assert!(output.contains("7 messages") && code == Some(0), "{output}");
    assert!(!output.contains("peers"), "{output}");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("timers.jsonl");
    std::fs::write(&path, &file).unwrap();
    let (_, output, _) = run_cli(&source, &["import", path.to_str().unwrap()]).await;
    assert!(output.contains("0 imported, 7 already held"), "import at the source: {output}");
    assert!(file.ends_with("{\"messages\":7,\"complete\":true}\n"), "{file}");
    // Add a byte order mark and CRLF, as a Windows editor does, and duplicate one line.
    let first = file.lines().next().unwrap().to_owned();
    file = format!("\u{feff}{}", format!("{first}\n{file}").replace('\n', "\r\n"));
    let import = async |text: &str| {
        std::fs::write(&path, text).unwrap();
        run_cli(&target, &["import", path.to_str().unwrap()]).await
    };
    let (ids, output, code) = import(&file.replace("\"messages\":7", "\"messages\":8")).await;
    let expected = ["7 imported, 0 already held", "1 skipped"];
    assert!(expected.iter().all(|part| output.contains(part)) && code == Some(0), "{output}");
    assert_eq!(ids.lines().count(), 7);
    target.pending(7).await;

    let truncated = &file[..file.len() - 200];
    let (_, output, code) = import(truncated).await;
    let expected = ["0 imported, 6 already held, 1 rejected", "is incomplete"];
    assert!(expected.iter().all(|part| output.contains(part)) && code == Some(1), "{output}");

    // Messages that have already been delivered are not held again.
    clock.set(START + 2 * 60_000);
    target.delivered(2).await;
    let (_, output, _) = import(&file).await;
    let expected = ["0 imported, 5 already held", "3 skipped"];
    assert!(expected.iter().all(|part| output.contains(part)), "{output}");
    target.pending(5).await;
    source.stop().await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evacuation_transfers_every_message_exactly_once() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let source = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    // A mix of near messages (in memory) and far messages (in slot files or the timerlog).
    let orders = (0..9).map(|n| order(n, "close", 1 + 3_600_000 * n)).collect();
    hold_all(&mut source.client().await, orders).await;
    let to = target.app.admin.to_string();

    let own = source.app.admin.to_string();
    let (_, output, code) = run_cli(&source, &["evacuate", "--to", &own]).await;
    assert!(output.contains("is the source itself") && code == Some(1), "{output}");
    let (closed, _reserved) = refusing_address();
    let (_, output, _) = run_cli(&source, &["evacuate", "--to", &closed]).await;
    assert!(output.contains("the messages stay here"), "{output}");
    source.pending(9).await;

    let namesrv = format!("127.0.0.1:{}", source.app.namesrv.port());
    let (_, output, code) = run_cli(&source, &["evacuate", "--to", &namesrv]).await;
    assert!(
        output.contains("no timer proxy responds at this address") && code == Some(1),
        "{output}"
    );
    let (file, _, _) = run_cli(&source, &["export"]).await;
    let (_, output, code) = run_cli(&source, &["evacuate", "--to", &to]).await;
    assert!(output.contains("transferred 9 messages to") && code == Some(0), "{output}");
    source.pending(0).await;
    target.pending(9).await;
    let (output, _, _) = run_cli(&source, &["find", "AC110003close"]).await;
    assert!(output.contains("moved") && output.contains(&to), "{output}");
    let (_, output, code) = run_cli(&source, &["cancel", "AC110003close"]).await;
    assert!(output.contains(&to) && code == Some(4), "{output}");
    // Reimporting transferred messages requires `--again`. Evacuating them back does not.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("timers.jsonl");
    std::fs::write(&path, &file).unwrap();
    let path = path.to_str().unwrap();
    let (_, output, code) = run_cli(&source, &["import", path]).await;
    assert!(
        output.contains("9 rejected") && output.contains("--again") && code == Some(1),
        "{output}"
    );
    let (_, output, code) = run_cli(&target, &["evacuate", "--to", &own]).await;
    assert!(output.contains("transferred 9 messages to") && code == Some(0), "{output}");
    let (_, output, _) = run_cli(&source, &["import", path, "--again"]).await;
    assert!(output.contains("0 imported, 9 already held"), "already transferred back: {output}");
    let (_, output, code) = run_cli(&source, &["evacuate", "--to", &to]).await;
    assert!(output.contains("transferred 9 messages to") && code == Some(0), "{output}");
    let (_, output, code) = run_cli(&source, &["import", path, "--again"]).await;
    assert!(output.contains("9 imported, 0 already held") && code == Some(0), "{output}");
    let (_, output, code) = run_cli(&source, &["evacuate", "--to", &to]).await;
    assert!(output.contains("transferred 9 messages to") && code == Some(0), "{output}");
    target.pending(9).await;
    clock.set(START + 10 * 3_600_000);
    target.delivered(9).await;
    assert_eq!(bodies(&broker).len(), 9);
    source.stop().await;
    target.stop().await;
}

/// Clients keep sending to a stopping proxy until they switch to another one.
#[tokio::test]
async fn messages_held_after_an_evacuation_are_transferred_at_exit() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let lame_duck = |settings: &mut Settings| settings.lame_duck = TEST_TIMEOUT;
    let mut source =
        Proxy::with_settings(Arc::clone(&dir), vec![namesrv.address()], clock.clone(), lame_duck)
            .await;
    source.ready().await;
    let (admin, mut client) = (source.app.admin, source.client().await);
    hold_all(&mut client, (0..3).map(|n| order(n, "close", 3_600_000)).collect()).await;

    let stopped = tokio::spawn(source.stop());
    let to = target.app.admin.to_string();
    with_timeout("an evacuation during shutdown", async {
        let evacuate = ["evacuate", "--to", &to];
        while !run_cli_at(admin, &evacuate).await.1.contains("the proxy is shutting down and will")
        {
        }
    })
    .await;
    target.pending(3).await;
    hold_all(&mut client, vec![order(3, "close", 3_600_000), order(4, "close", 1)]).await;
    tokio::time::pause();
    tokio::time::advance(TEST_TIMEOUT).await;
    tokio::time::resume();
    stopped.await.unwrap();
    target.pending(5).await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evacuation_retries_until_the_target_confirms() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let source = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let target = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let orders = (0..9).map(|n| order(n, "close", 60_000)).collect();
    hold_all(&mut source.client().await, orders).await;
    let relay = FaultRelay::start(target.app.admin.to_string()).await;
    // Let the target's short responses through, but cut off the import results.
    relay.set(Fault::CloseAfter(700)).await;

    let mut command = Command::new(crate::BINARY);
    command.args(["evacuate", "--to", &relay.address(), "--admin", &source.app.admin.to_string()]);
    let mut evacuate = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(evacuate.stderr.take().unwrap()).lines();
    let (line, output) = spawn_blocking(move || (output.next(), output)).await.unwrap();
    let line = line.unwrap().unwrap();
    assert!(line.contains("Messages in doubt: 9"), "{line}");
    target.pending(9).await;
    // The target is also briefly unreachable.
    relay.set(Fault::Refuse).await;
    relay.set(Fault::Pass).await;
    let status = spawn_blocking(move || evacuate.wait()).await.unwrap().unwrap();
    let output: Vec<_> = output.map(Result::unwrap).collect();
    assert_eq!(status.code(), Some(0), "{output:?}");
    source.pending(0).await;
    clock.set(START + 60_000);
    target.delivered(9).await;
    assert_eq!(bodies(&broker).len(), 9);
    source.stop().await;
    target.stop().await;
}
