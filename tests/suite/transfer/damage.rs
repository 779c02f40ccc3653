//! A damaged file costs only its own messages, and the result is never called complete.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::{DAY, MINUTE, Node, bodies, body, next_cursor};

/// Four messages are near. The others are in two slot files, and the last of each is cancelled.
const DELAYS: [i64; 12] = {
    let (near, first, second) = (4 * MINUTE, 3 * DAY, 30 * DAY);
    [near, near, near, near, first, first, first, first, second, second, second, second]
};
const PENDING: [usize; 10] = [0, 1, 2, 3, 4, 5, 6, 8, 9, 10];

async fn populated() -> Node {
    let mut node = Node::start().await;
    node.hold(DELAYS.into_iter().enumerate().map(|(n, delay_ms)| (delay_ms, body(n)))).await;
    // A start moves the far messages and their completions to the slot files.
    node.process.restart();
    node.change("DELETE", 7, "").await;
    node.change("DELETE", 11, "").await;
    node.process.restart();
    node
}

fn files(node: &Node, dir: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(node.process.settings.data_dir.join(dir)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// The file that has message `n`, and the offset of its body.
fn locate(node: &Node, n: usize) -> (PathBuf, u64) {
    let paths = if n < 4 { files(node, "timerlog", "log") } else { files(node, "far", "slot") };
    let find = |path: PathBuf| {
        let offset = memchr::memmem::find(&fs::read(&path).unwrap(), body(n).as_bytes())?;
        Some((path, offset as u64))
    };
    paths.into_iter().find_map(find).unwrap()
}

fn corrupt(node: &Node, n: usize) -> PathBuf {
    let (path, offset) = locate(node, n);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(b"X", offset).unwrap();
    path
}

/// Checks that everything but the messages `lost` is listed, exported and evacuated, and that each
/// of these fails and names the `damaged` file.
async fn check(node: Node, damaged: PathBuf, lost: &[usize]) {
    let name = damaged.file_name().unwrap().to_str().unwrap();
    let readable: Vec<_> = PENDING.into_iter().filter(|n| !lost.contains(n)).map(body).collect();

    let export = node.run(&["export"]);
    assert_eq!(bodies(&export.stdout), readable, "{}", export.stderr);
    let trailer = format!("{{\"messages\":{},\"complete\":false}}", readable.len());
    assert_eq!((export.stdout.lines().last(), export.code), (Some(&*trailer), Some(1)));
    assert!(export.stderr.contains(name), "{}", export.stderr);

    // A client that knows only the cursor and the status.
    let mut exported = Vec::new();
    let mut page = node.http("GET", "export?limit=3", "").await;
    while page.status == 200 {
        exported.extend(bodies(&page.body));
        let after = next_cursor(&page).expect("the export looks complete");
        page = node.http("GET", &format!("export?limit=3&after={after}"), "").await;
    }
    assert_eq!((exported, page.status), (readable.clone(), 500));
    assert!(page.body.contains(name), "{page:?}");

    let list = node.http("GET", "timers", "").await.json();
    assert_eq!(list["messages"].as_array().unwrap().len(), readable.len());
    assert!(list["lost"].to_string().contains(name) && list["lost"] == list["problems"], "{list}");
    let list = node.run(&["list"]);
    assert!(list.stdout.contains(name) && list.code == Some(1), "{}", list.stdout);

    let target = Node::start().await;
    let evacuation = node.run(&["evacuate", "--to", &target.process.admin]);
    assert!(evacuation.stderr.contains(name), "{}", evacuation.stderr);
    assert_eq!(evacuation.code, Some(1));
    assert_eq!(bodies(&target.run(&["export"]).stdout), readable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_record_in_a_slot_file() {
    let node = populated().await;
    let path = corrupt(&node, 5);
    let cancel = node.http("DELETE", "timers?topic=Orders&from=now&to=10d", "").await;
    assert!(cancel.status == 503 && cancel.body.contains("is corrupt"), "{cancel:?}");
    // Other due times are not affected.
    let later = node.run(&["export", "--from", "10d"]);
    assert_eq!((bodies(&later.stdout).len(), later.code), (3, Some(0)));
    check(node, path, &[5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_record_in_the_log() {
    let node = populated().await;
    let path = corrupt(&node, 1);
    check(node, path, &[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_recovery_has_skipped() {
    let mut node = populated().await;
    let path = corrupt(&node, 1);
    node.process.restart();
    check(node, path, &[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_slot_file() {
    let node = populated().await;
    let (path, _) = locate(&node, 4);
    fs::remove_file(&path).unwrap();
    check(node, path, &[4, 5, 6]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_slot_file() {
    let node = populated().await;
    let (path, offset) = locate(&node, 6);
    fs::File::options().write(true).open(&path).unwrap().set_len(offset).unwrap();
    check(node, path, &[6]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_completions() {
    let node = populated().await;
    let path = locate(&node, 4).0.with_extension("ends");
    fs::remove_file(&path).unwrap();
    check(node, path, &[4, 5, 6]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_that_is_set_aside() {
    let mut node = populated().await;
    node.process.kill();
    let path = locate(&node, 4).0.with_extension("ends");
    for file in files(&node, "far", "cancels").iter().chain([&path]) {
        fs::remove_file(file).unwrap();
    }
    node.process.start_again();
    check(node, path.with_extension("release"), &[4, 5, 6]).await;
}
