//! Follows each remedy that the proxy prints for a damaged file.

use std::fs;
use std::path::Path;

use super::faults::Fault::{self, Delete, Older, Truncate};
use super::faults::{Case, copy_dir, files_in, kind_of};
use super::populate::{Populated, State};
use super::run::{Observed, Run};

const DELETE_BOTH: &str = "delete it and its .version file";

fn delete_version(file: &Path) {
    fs::remove_file(file.with_added_extension("version")).unwrap();
}

fn delete_both(file: &Path) {
    delete_version(file);
    fs::remove_file(file).unwrap();
}

/// Damages a file in a copy of the directory. The start must fail with `text` until the remedy.
async fn repair(
    populated: &Populated,
    (name, fault): (&str, Fault),
    text: &str,
    remedy: impl FnOnce(&Path),
) -> Observed {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    copy_dir(&populated.latest(), &data);
    Case { kind: name.into(), path: name.into(), fault }.apply(&data, &populated.older());
    let start = || Run::start(&populated.cluster, dir.path(), &[]);
    let log = start().await.err().expect(name);
    assert!(log.lines().last().unwrap().contains(text), "{log}");
    remedy(&data.join(name));
    start().await.unwrap().observe(&populated.messages).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remedy_for_a_state_file_changes_only_what_it_says() {
    let populated = Populated::with_everything().await;
    let assert_intact = |seen: Observed, name: &str, pauses: usize| {
        assert_eq!(seen.messages, populated.messages, "{name}");
        assert_eq!((seen.pauses.len(), seen.has_alert), (pauses, false), "{name}");
    };
    for (name, pauses) in [
        ("steering.json", 0),
        ("peers.json", 2),
        ("open-commits.json", 2),
        ("broker-levels.json", 2),
        ("handoffs/outgoing.json", 2),
    ] {
        let restore = |file: &Path| _ = fs::copy(populated.latest().join(name), file).unwrap();
        assert_intact(repair(&populated, (name, Delete), "restore", restore).await, name, 2);
        let seen = repair(&populated, (name, Truncate), DELETE_BOTH, delete_both).await;
        assert_intact(seen, name, pauses);
    }
    let seen = repair(&populated, ("steering.json", Older), "use it anyway", delete_version).await;
    assert_intact(seen, "the older overrides", 1);
    let restore = |file: &Path| _ = fs::copy(populated.older().join("FORMAT"), file).unwrap();
    assert_intact(repair(&populated, ("FORMAT", Truncate), "any copy", restore).await, "FORMAT", 2);

    let restore = |far: &Path| {
        fs::remove_dir_all(far).unwrap();
        copy_dir(&populated.latest().join("far"), far);
    };
    assert_intact(repair(&populated, ("far", Older), "Restore far/", restore).await, "far", 2);
    let accept = |far: &Path| fs::remove_file(far.with_extension("json")).unwrap();
    let seen = repair(&populated, ("far", Older), "delete far.json", accept).await;
    assert!(!matches!(seen.messages["far-second"], State::Pending { .. }));
    for name in ["far-first", "far-cancelled-first", "near-second", "near-cancelled-second"] {
        assert_eq!(seen.messages[name], populated.messages[name], "{name}");
    }

    let checkpoints =
        ["far/checkpoint.0", "far/checkpoint.1"].map(|it| populated.latest().join(it));
    let other = fs::read(&checkpoints[1]).unwrap();
    fs::write(&checkpoints[1], "corrupt").unwrap();
    let restore = |file: &Path| {
        fs::copy(&checkpoints[0], file).unwrap();
        fs::write(file.with_extension("1"), &other).unwrap();
    };
    let seen = repair(&populated, ("far/checkpoint.0", Truncate), "restore checkpoint.0", restore);
    assert_intact(seen.await, "the checkpoints", 2);
    fs::write(&checkpoints[1], other).unwrap();

    // A damaged receipt blocks only imports, and its remedy names no restart.
    let files = files_in(&populated.latest());
    let receipt = files.iter().find(|it| kind_of(it) == "handoffs/from-N.json").unwrap();
    let receipt = populated.latest().join(receipt);
    fs::write(&receipt, "{").unwrap();
    let run = populated.start(&[]).await;
    let export = run.admin.ok("GET /api/v1/export").await.body;
    let import = format!("POST /api/v1/import?ignorePeers=true {export}");
    run.admin.wait_for(&import, "Repair that and retry").await;
    delete_both(&receipt);
    assert!(run.admin.ok(&import).await.body.lines().all(|it| it.starts_with("known")));
    assert_eq!(run.observe(&populated.messages).await.messages, populated.messages);
}
