//! Export, import and evacuation transfer each held message exactly once.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::config::Config;
use tokio::task::spawn_blocking;

use super::harness::{Proxy, START, TestClock, hold_all, names_of};
use super::timer_api::order;
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::ScriptedPeer;
use crate::support::soon;

/// Runs a CLI command. Returns its stdout, stderr and exit code.
async fn say(proxy: &Proxy, args: &[&str]) -> (String, String, Option<i32>) {
    say_to(proxy.app.admin, args).await
}

async fn say_to(admin: SocketAddr, args: &[&str]) -> (String, String, Option<i32>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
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
async fn what_is_written_out_is_held_elsewhere_once_however_often_it_is_read() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let here = Proxy::before(&broker.address(), clock.clone()).await;
    let there = Proxy::before(&broker.address(), clock.clone()).await;
    let orders = (0..7).map(|n| order(n, "close", 60_000 * (n + 1))).collect();
    hold_all(&mut here.client().await, orders).await;

    let (mut file, said, code) = say(&here, &["export"]).await;
    assert!(said.contains("7 messages") && code == Some(0), "{said}");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("timers.jsonl");
    std::fs::write(&path, &file).unwrap();
    let (_, said, _) = say(&here, &["import", path.to_str().unwrap()]).await;
    assert!(said.contains("0 messages are held, 7 were before"), "import at the source: {said}");
    assert!(file.ends_with("{\"messages\":7,\"complete\":true}\n"), "{file}");
    // Add a byte order mark and CRLF, as a Windows editor does, and duplicate one line.
    let first = file.lines().next().unwrap().to_owned();
    file = format!("\u{feff}{}", format!("{first}\n{file}").replace('\n', "\r\n"));
    let import = async |text: &str| {
        std::fs::write(&path, text).unwrap();
        say(&there, &["import", path.to_str().unwrap()]).await
    };
    let (ids, said, code) = import(&file.replace("\"messages\":7", "\"messages\":8")).await;
    let words = ["7 messages are held, 0 were before", "1 stay as they are"];
    assert!(words.iter().all(|part| said.contains(part)) && code == Some(0), "{said}");
    assert_eq!(ids.lines().count(), 7);
    there.pending(7).await;

    let cut = &file[..file.len() - 200];
    let (_, said, code) = import(cut).await;
    let words = ["0 messages are held, 6 were before, 1 are refused", "is not whole"];
    assert!(words.iter().all(|part| said.contains(part)) && code == Some(1), "{said}");

    // Messages that have already been delivered are not held again.
    clock.set(START + 2 * 60_000);
    there.delivered(2).await;
    let (_, said, _) = import(&file).await;
    let words = ["0 messages are held, 5 were before", "3 stay as they are"];
    assert!(words.iter().all(|part| said.contains(part)), "{said}");
    there.pending(5).await;
    here.stop().await;
    there.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_is_taken_away_leaves_nothing_behind_and_nothing_twice() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let here = Proxy::before(&broker.address(), clock.clone()).await;
    let there = Proxy::before(&broker.address(), clock.clone()).await;
    // A mix of near messages (in memory) and far messages (in slot files or the timerlog).
    let orders = (0..9).map(|n| order(n, "close", 1 + 3_600_000 * n)).collect();
    hold_all(&mut here.client().await, orders).await;
    let to = there.app.admin.to_string();

    let own = here.app.admin.to_string();
    let (_, said, code) = say(&here, &["evacuate", "--to", &own]).await;
    assert!(said.contains("is the source itself") && code == Some(1), "{said}");
    let (_, said, _) = say(&here, &["evacuate", "--to", "127.0.0.1:1"]).await;
    assert!(said.contains("the messages stay here"), "{said}");
    here.pending(9).await;

    let names = format!("127.0.0.1:{}", here.app.namesrv.port());
    let (_, said, code) = say(&here, &["evacuate", "--to", &names]).await;
    assert!(said.contains("as the --admin of a timer proxy") && code == Some(1), "{said}");
    let (file, _, _) = say(&here, &["export"]).await;
    let (ids, said, code) = say(&here, &["evacuate", "--ids", "--to", &to]).await;
    assert!(said.contains("9 messages are at") && code == Some(0), "{said}");
    assert_eq!(ids.lines().count(), 9);
    here.pending(0).await;
    there.pending(9).await;
    let (said, _, _) = say(&here, &["find", "AC110003close"]).await;
    assert!(said.contains("moved") && said.contains(&to), "{said}");
    let (_, said, code) = say(&here, &["cancel", "AC110003close"]).await;
    assert!(said.contains(&to) && code == Some(4), "{said}");
    // Reimporting transferred messages requires `--again`. Evacuating them back does not.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("timers.jsonl");
    std::fs::write(&path, &file).unwrap();
    let path = path.to_str().unwrap();
    let (_, said, code) = say(&here, &["import", path]).await;
    assert!(
        said.contains("9 are refused") && said.contains("--again") && code == Some(1),
        "{said}"
    );
    let (_, said, code) = say(&there, &["evacuate", "--to", &own]).await;
    assert!(said.contains("9 messages are at") && code == Some(0), "{said}");
    let (_, said, _) = say(&here, &["import", path, "--again"]).await;
    assert!(
        said.contains("0 messages are held, 9 were before"),
        "already transferred back: {said}"
    );
    let (_, said, code) = say(&here, &["evacuate", "--to", &to]).await;
    assert!(said.contains("9 messages are at") && code == Some(0), "{said}");
    let (_, said, code) = say(&here, &["import", path, "--again"]).await;
    assert!(said.contains("9 messages are held, 0 were before") && code == Some(0), "{said}");
    let (_, said, code) = say(&here, &["evacuate", "--to", &to]).await;
    assert!(said.contains("9 messages are at") && code == Some(0), "{said}");
    there.pending(9).await;
    clock.set(START + 10 * 3_600_000);
    there.delivered(9).await;
    assert_eq!(bodies(&broker).len(), 9);
    here.stop().await;
    there.stop().await;
}

/// Clients keep sending to a stopping proxy until they switch to another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_comes_after_an_evacuation_follows_at_the_end() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let there = Proxy::before(&broker.address(), clock.clone()).await;
    let names = names_of(&[("broker-a", 0, &broker.address())]).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let stays = |config: &mut Config| config.lame_duck = Duration::from_secs(3);
    let mut here =
        Proxy::start_as(Arc::clone(&dir), vec![names.address()], clock.clone(), stays).await;
    here.ready().await;
    let (admin, mut client) = (here.app.admin, here.client().await);
    hold_all(&mut client, (0..3).map(|n| order(n, "close", 3_600_000)).collect()).await;

    let stopped = tokio::spawn(here.stop());
    let to = there.app.admin.to_string();
    soon("an evacuation during shutdown", async {
        while !say_to(admin, &["evacuate", "--to", &to]).await.1.contains("it is being stopped") {}
    })
    .await;
    there.pending(3).await;
    hold_all(&mut client, vec![order(3, "close", 3_600_000), order(4, "close", 1)]).await;
    stopped.await.unwrap();
    there.pending(5).await;
    there.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_takes_messages_and_does_not_say_so_is_asked_until_it_does() {
    let (broker, clock) = (ScriptedPeer::broker().await, TestClock::new());
    let here = Proxy::before(&broker.address(), clock.clone()).await;
    let there = Proxy::before(&broker.address(), clock.clone()).await;
    let orders = (0..9).map(|n| order(n, "close", 60_000)).collect();
    hold_all(&mut here.client().await, orders).await;
    let relay = FaultRelay::start(there.app.admin.to_string()).await;
    // Let the target's first response through, but cut off the import results.
    relay.set(Fault::CutAfter(400)).await;

    let mut command = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
    command.args(["evacuate", "--to", &relay.address(), "--admin", &here.app.admin.to_string()]);
    let mut evacuate = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(evacuate.stderr.take().unwrap()).lines();
    let (line, said) = spawn_blocking(move || (said.next(), said)).await.unwrap();
    let line = line.unwrap().unwrap();
    assert!(line.contains("Messages in doubt: 9"), "{line}");
    there.pending(9).await;
    // The target is also briefly unreachable.
    relay.set(Fault::Refuse).await;
    relay.set(Fault::Pass).await;
    let ended = spawn_blocking(move || evacuate.wait()).await.unwrap().unwrap();
    let said: Vec<_> = said.map(Result::unwrap).collect();
    assert_eq!(ended.code(), Some(0), "{said:?}");
    here.pending(0).await;
    clock.set(START + 60_000);
    there.delivered(9).await;
    assert_eq!(bodies(&broker).len(), 9);
    here.stop().await;
    there.stop().await;
}
