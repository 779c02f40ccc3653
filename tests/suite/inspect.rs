//! Tests the output and exit codes of `inspect` and `verify`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use bytes::Bytes;
use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use rocketmq_timer_proxy::config::Flush;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::store::{Hold, LaneKey, Options, Outcome, Store};
use tokio::sync::oneshot;

const BODY: &[u8] = b"one of the bodies that are held";

/// An open store with three messages due in a day.
async fn store_of_three(dir: &Path) -> Store {
    let clock = Arc::new(SystemClock::new());
    let options = Options::new(dir.to_path_buf(), Flush::Sync, 1 << 20);
    let opening = Store::open(options, Arc::clone(&clock) as _, &Metrics::new(), None).unwrap();
    opening.recovered.await.unwrap().unwrap();
    for queue in 0..3 {
        let (outcome_tx, outcome) = oneshot::channel();
        let hold = Hold {
            due_ms: clock.wall_ms() + 86_400_000,
            accepted_ms: clock.wall_ms(),
            lane: LaneKey {
                broker: "broker-a".to_owned(),
                topic: Bytes::from_static(b"Orders"),
                queue,
                ordered: false,
            },
            unique_key: Bytes::new(),
            keys: Bytes::new(),
            client: "127.0.0.1:4711".to_owned(),
            header: Bytes::new(),
            body: Bytes::from_static(BODY),
        };
        opening.store.submit(hold, Box::new(move |held| outcome_tx.send(held).unwrap()));
        assert!(matches!(outcome.await, Ok(Outcome::Held(_))));
    }
    opening.store
}

fn run(command: &str, dir: &Path) -> Output {
    let mut proxy = Command::new(crate::BINARY);
    proxy.arg(command).arg(dir).env_remove("RUST_LOG").stdin(Stdio::null()).output().unwrap()
}

fn code_and_output(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

fn first_segment(dir: &Path) -> PathBuf {
    let files = std::fs::read_dir(dir.join("timerlog")).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|kind| kind == "log")).min().unwrap()
}

#[tokio::test]
async fn reports_intact_and_corrupt_directories() {
    let dir = tempfile::tempdir().unwrap();
    store_of_three(dir.path()).await.close().await;

    for command in ["inspect", "verify"] {
        let (code, stdout, stderr) = code_and_output(&run(command, dir.path()));
        assert_eq!(code, Some(0), "{stdout}{stderr}");
        let row = stdout.lines().find(|line| line.ends_with("Orders broker-a"));
        assert!(row.is_some_and(|row| row.trim_start().starts_with("3 ")), "{stdout}");
        assert!(!stdout.contains("corrupt:"), "{stdout}");
        assert_eq!(
            stderr.contains("ok: segments: 1, messages in them: 3"),
            command == "verify",
            "{stderr}"
        );
    }

    // Corrupt the first body. Two records follow it, so it cannot be mistaken for a torn write.
    let path = first_segment(dir.path());
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(BODY.len()).position(|window| window == BODY).unwrap();
    bytes[at] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let (code, stdout, stderr) = code_and_output(&run("verify", dir.path()));
    assert_eq!(code, Some(1), "{stdout}{stderr}");
    let damage = stdout.lines().find(|line| line.starts_with("corrupt: ")).unwrap_or_default();
    assert!(damage.contains(&format!("{} offset ", path.display())), "{stdout}");
    assert!(damage.ends_with(": checksum mismatch"), "{stdout}");
    assert!(stderr.contains("error: corrupt regions: 1"), "{stderr}");
}

#[tokio::test]
async fn unreadable_directory_gives_one_error_line() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_of_three(dir.path()).await;
    let empty = tempfile::tempdir().unwrap();
    let no_such = empty.path().join("no-such");
    for command in ["inspect", "verify"] {
        for (dir, reason) in [
            (dir.path(), "is in use by a running proxy"),
            (empty.path(), "is not a data directory"),
            (&no_such, "is not a data directory"),
        ] {
            let (code, stdout, stderr) = code_and_output(&run(command, dir));
            assert_eq!((code, stdout.as_str()), (Some(1), ""), "{stderr}");
            let head = format!("error: {} {reason}", dir.display());
            assert!(stderr.starts_with(&head) && stderr.lines().count() == 1, "{stderr}");
        }
    }
    assert!(!no_such.exists() && std::fs::read_dir(empty.path()).unwrap().next().is_none());
    store.close().await;
}

#[tokio::test]
async fn verify_reports_messages_without_any_record_of_their_cluster() {
    let dir = tempfile::tempdir().unwrap();
    store_of_three(dir.path()).await.close().await;
    std::fs::write(dir.path().join("attempts.json"), r#"{"earlier":[],"reached_ms":0}"#).unwrap();
    let (code, stdout, _) = code_and_output(&run("verify", dir.path()));
    assert!(code == Some(1) && stdout.contains("--adopt-store"), "{stdout}");
}
