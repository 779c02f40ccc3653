//! The releases that this source must stay compatible with. `deploy/lib/released.sh` lists them.

use std::path::{Path, PathBuf};

const SCRIPT: &str = include_str!("../../deploy/lib/released.sh");

/// The commits of the release `first` and of all later ones, oldest first.
pub fn since(first: &str) -> Vec<&'static str> {
    let (_, rest) = SCRIPT.split_once("readonly RELEASES=(").expect("a list of releases");
    let (list, _) = rest.split_once(')').expect("the end of the list");
    let mut commits: Vec<_> = list.split_whitespace().collect();
    let start = commits.iter().position(|commit| *commit == first).expect("a listed release");
    commits.split_off(start)
}

/// The directory with the files that a release has written.
pub fn samples_of(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../suite/compat").join(commit)
}

/// The commit and the binary of the release to record. The binary is named after the commit.
pub fn to_record() -> (String, PathBuf) {
    let binary: PathBuf = crate::variable("RECORD").expect("ROCKETMQ_TIMER_PROXY_TEST_RECORD");
    let commit = binary.file_name().unwrap().to_str().unwrap().to_owned();
    (commit, binary)
}
