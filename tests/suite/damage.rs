//! Damages each kind of file in a populated data directory in each way, and starts the proxy on it.
//!
//! The proxy must repair the damage, raise the alert, or refuse to start and name the remedy. A
//! cancelled message must not return, none may be due early or vanish silently, and `verify` must
//! agree. Then the clock passes all due times, and the right messages must arrive.
//! `ROCKETMQ_TIMER_PROXY_TEST_BINARY` names another binary to test.

mod delivery;
mod faults;
mod history;
mod journal_compaction;
mod populate;
mod remedies;
mod run;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};

use self::faults::{BACKUP_KINDS, Case, Fault, KINDS, cases_of, copy_dir, kind_of};
use self::populate::{Populated, State};
use self::run::{Observed, Run, Verdict, verify};
use crate::model_cluster;

const CONCURRENT_CASES: usize = 3;

fn other_binary() -> Option<PathBuf> {
    std::env::var_os("ROCKETMQ_TIMER_PROXY_TEST_BINARY").map(PathBuf::from)
}

fn binary() -> PathBuf {
    other_binary().unwrap_or_else(|| crate::BINARY.into())
}

/// Returns what is wrong with the reaction to one damaged copy of the directory.
async fn check(populated: &Populated, intact: &Observed, case: &Case) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    copy_dir(&populated.latest(), &data);
    case.apply(&data, &populated.older());
    let verdict = verify(&data).await;
    let namesrv = match &*case.kind {
        "nameservers.json" => populated.address_server.url.clone(),
        _ => populated.cluster.namesrv_address(),
    };
    populated.restore_journals();
    let mut problems = Vec::new();
    match Run::start_with(&namesrv, dir.path(), populated.flags).await {
        Ok(run) => {
            let seen = run.observe(&populated.messages).await;
            problems.extend(check_running(&seen, intact, case, verdict));
            problems.extend(check_import(&run, populated, case).await);
            drop(run);
            if other_binary().is_none() {
                problems.extend(delivery::check(populated, Some(case), &seen).await);
            }
        }
        Err(log) => problems.extend(check_refusal(&log, verdict)),
    }
    if case.kind == "cluster.json" {
        problems.extend(check_other_cluster(populated, case).await);
    }
    problems.iter().map(|problem| format!("{case}: {problem}")).collect()
}

fn check_refusal(log: &str, verdict: Verdict) -> Vec<String> {
    let mut problems = Vec::new();
    let error = log.lines().last().unwrap_or_default();
    if !error.to_lowercase().contains("restore") && !error.contains("run the newer release") {
        problems.push(format!("does not start, and names no remedy: {error}"));
    }
    if verdict != Verdict::CannotStart {
        problems.push(format!("does not start, but verify says {verdict:?}"));
    }
    problems
}

fn check_running(seen: &Observed, intact: &Observed, case: &Case, verdict: Verdict) -> Vec<String> {
    let mut problems = Vec::new();
    for (name, state) in &seen.messages {
        let expected = &intact.messages[name];
        match (expected, state) {
            _ if state == expected => {}
            (_, State::Pending { .. }) => {
                problems.push(format!("{name} is {state:?}, not {expected:?}"));
            }
            (State::Completed(_), State::Unknown) if case.kind.starts_with("history/") => {
                problems.push(format!("{name} is reported as unknown"));
            }
            _ if !seen.has_alert => problems.push(format!("{name} is silently {state:?}")),
            _ => {}
        }
    }
    for entry in seen.listed.difference(&intact.listed) {
        problems.push(format!("lists {entry}"));
    }
    for entry in intact.listed.difference(&seen.listed).filter(|_| !seen.has_alert) {
        problems.push(format!("silently omits {entry}"));
    }
    if seen.pauses != intact.pauses {
        problems.push(format!("pauses {:?}", seen.pauses));
    }
    if case.must_be_noticed() && !seen.has_alert {
        problems.push("starts without an alert".to_owned());
    }
    if verdict == Verdict::CannotStart || (seen.has_alert && verdict == Verdict::Intact) {
        problems.push(format!("starts (alert: {}), but verify says {verdict:?}", seen.has_alert));
    }
    problems
}

/// Some files are read only by an import, which must then notice the damage.
async fn check_import(run: &Run, populated: &Populated, case: &Case) -> Option<String> {
    let data = &run.process.settings.data_dir;
    let (file, expected) = match (&*case.kind, case.fault) {
        ("far/N.tombstones", Fault::Truncate | Fault::Flip(_)) => {
            let backups = populated.latest().join("cancelled");
            (backups.join(&faults::files_in(&backups)[0]), ".tombstones is corrupt")
        }
        // The start removes its unfinished line.
        ("expired/*", _) => return None,
        (kind, Fault::Truncate) if BACKUP_KINDS.contains(&kind) => {
            (data.join(&case.path), "refused")
        }
        _ => return None,
    };
    let request =
        format!("POST /api/v1/import?again=true {}", std::fs::read_to_string(file).unwrap());
    let response = run.admin.poll(&request, |it| it.body.contains(expected)).await;
    (!response.body.contains(expected)).then(|| format!("an import gives {response:?}"))
}

/// The proxy must not adopt another cluster unless it is told to.
async fn check_other_cluster(populated: &Populated, case: &Case) -> Option<String> {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    copy_dir(&populated.latest(), &data);
    case.apply(&data, &populated.older());
    let other = model_cluster::start();
    for flags in [&[][..], &[], &["--adopt-store"]] {
        let run = Run::start(&other, dir.path(), flags).await.unwrap();
        if run.has_adopted_cluster().await == flags.is_empty() {
            return Some(format!("wrong binding to another cluster, with flags {flags:?}"));
        }
    }
    None
}

async fn sweep(populated: &Populated, cases: &[Case], concurrency: usize) {
    let dir = tempfile::tempdir().unwrap();
    copy_dir(&populated.latest(), &dir.path().join("data"));
    assert_eq!(verify(&dir.path().join("data")).await, Verdict::Intact);
    let run = Run::start(&populated.cluster, dir.path(), populated.flags).await.unwrap();
    let intact = run.observe(&populated.messages).await;
    assert_eq!(intact.messages, populated.messages);
    assert!(!intact.has_alert, "{}", run.log());
    drop(run);
    if other_binary().is_none() {
        assert_eq!(delivery::check(populated, None, &intact).await, [""; 0]);
    }

    let delivered = populated.cluster.deliveries().len();
    let checks = stream::iter(cases).map(|case| check(populated, &intact, case));
    let problems = checks.buffer_unordered(concurrency).concat().await;
    println!("{} cases", cases.len());
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
    let stored = &populated.cluster.deliveries()[delivered..];
    assert!(stored.is_empty(), "nothing is due, or its topic is paused: {stored:?}");
}

/// Fails on a file of an unknown kind, and on a kind that the directory should have and lacks.
fn assert_kinds(dir: &Path, is_expected: impl Fn(&str) -> bool) {
    let found: BTreeSet<_> = faults::files_in(dir).iter().map(|file| kind_of(file)).collect();
    let known: BTreeSet<_> = KINDS.iter().map(|(kind, _)| kind.to_string()).collect();
    assert_eq!(Vec::from_iter(found.difference(&known)), [""; 0], "add them to KINDS");
    let missing: Vec<_> = known.difference(&found).filter(|kind| is_expected(kind)).collect();
    assert!(missing.is_empty() || other_binary().is_some(), "not populated: {missing:?}");
}

/// The sweeps assert that their directories have each of these kinds.
#[test]
fn every_documented_kind_of_file_is_swept() {
    let design = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/design/store.md");
    let design = std::fs::read_to_string(design).unwrap();
    let (_, rest) = design.split_once("## Files\n\n").unwrap();
    let list = rest.lines().map_while(|line| line.strip_prefix("    "));
    let mut names: Vec<_> =
        list.flat_map(|line| line.split("  ").next().unwrap().split(", ")).collect();
    // It exists only with ACL or certificates, so `cli::tokens` damages it.
    names.retain(|it| *it != "admin-token");
    assert!(names.len() > 30, "{names:?}");
    let swept =
        KINDS.iter().map(|(kind, _)| *kind).filter(|it| !faults::OPTIONAL_KINDS.contains(it));
    let is_swept = |name: &str| {
        let kind = kind_of(Path::new(&name.replace("<ms>", "1").replace("LSN", "1")));
        swept.clone().any(|it| match name {
            _ if name.ends_with('/') => it.starts_with(name),
            // The second name in `far/checkpoint.0, .1`.
            ".1" => it == "far/checkpoint.N",
            _ => it == kind,
        })
    };
    let missing: Vec<_> = names.into_iter().filter(|name| !is_swept(name)).collect();
    assert_eq!(missing, [""; 0], "add them to KINDS, and to the populated directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_damaged_file_has_a_silent_early_or_false_result() {
    let populated = Populated::with_everything().await;
    assert_kinds(&populated.latest(), |kind| {
        !kind.starts_with("journal/") && !faults::OPTIONAL_KINDS.contains(&kind)
    });
    let mut cases = cases_of(&populated.latest(), &populated.older());
    for directory in ["far", "timerlog", "keys"] {
        cases.push(Case::of_directory(directory, Fault::Older));
    }
    cases.push(Case::of_directory("keys", Fault::Delete));
    sweep(&populated, &cases, CONCURRENT_CASES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_damaged_journal_state_has_a_silent_result() {
    let populated = Populated::with_journal().await;
    assert_kinds(&populated.latest(), |kind| kind.starts_with("journal/"));
    let mut cases = cases_of(&populated.latest(), &populated.older());
    cases.retain(|case| case.kind.starts_with("journal/"));
    // The copies compete for one journal.
    sweep(&populated, &cases, 1).await;
}
