//! The releases that this source must stay compatible with. `deploy/lib/released.sh` lists them.

use std::path::{Path, PathBuf};

const SCRIPT: &str = include_str!("../../deploy/lib/released.sh");

/// Their commits, oldest first.
fn all() -> Vec<&'static str> {
    let (_, rest) = SCRIPT.split_once("readonly RELEASES=(").expect("a list of releases");
    let (list, _) = rest.split_once(')').expect("the end of the list");
    list.split_whitespace().collect()
}

/// The commits of the release `first` and of all later ones, oldest first.
pub fn since(first: &str) -> Vec<&'static str> {
    let mut commits = all();
    let start = commits.iter().position(|commit| *commit == first).expect("a listed release");
    commits.split_off(start)
}

/// The commit of the last release.
pub fn last() -> &'static str {
    all().pop().expect("a release")
}

/// The program of the last release, which `tests/run.sh` builds.
pub fn last_binary() -> PathBuf {
    crate::variable("RELEASED").expect("tests/run.sh sets ROCKETMQ_TIMER_PROXY_TEST_RELEASED")
}

/// The directory with the files that a release has written.
pub fn samples_of(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../suite/compat").join(commit)
}
