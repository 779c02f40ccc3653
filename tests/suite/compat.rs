//! Compatibility with released binaries. `compat/RELEASE/` holds what a release wrote and
//! responded; the tests check this build against it and do not need the old binary.
//!
//! To add a release, name its binary after its commit and run
//!
//! ```text
//! export ROCKETMQ_TIMER_PROXY_TEST_RECORD=/path/to/COMMIT
//! cargo test --test suite compat:: -- --ignored --skip formats:: --skip series::
//! ./tests/run.sh --test combination journal::released:: -- --ignored
//! ```
//!
//! Then copy the body of its contract snapshot to `contract.txt` in the new directory, and add the
//! commit to `RELEASES`: here, in `deploy/lib/released.sh`, and in
//! `tests/combination/journal/released.rs`, which checks the journals and a directory
//! on a stock broker.

mod api;
pub(crate) mod cluster;
pub(crate) mod contract;
mod data;
mod formats;
pub(crate) mod http;
mod openapi;

use std::path::{Path, PathBuf};

const RELEASES: [&str; 5] = ["89519ed", "0cd96f6", "bbe34d13", "7d84e73d", "9ba2093d"];
/// What release 0.4.0 wrote for series; see `data/series.rs`.
const SERIES_SAMPLES: &str = "series";

/// The directory with the recordings of one release.
pub(crate) struct Release(PathBuf);

impl Release {
    fn named(name: impl AsRef<Path>) -> Self {
        Self(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/compat").join(name))
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        RELEASES.into_iter().map(Self::named)
    }

    /// The release to record, and its binary.
    fn to_record() -> (Self, PathBuf) {
        const VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_RECORD";
        let binary = PathBuf::from(std::env::var_os(VARIABLE).expect(VARIABLE));
        let release = Self::named(binary.file_name().unwrap());
        std::fs::create_dir_all(&release.0).unwrap();
        (release, binary)
    }

    fn has_journal(&self) -> bool {
        !self.0.ends_with("89519ed")
    }

    /// The format of the directories that it writes without a journal.
    fn format(&self) -> u64 {
        match self.0.file_name().unwrap().to_str().unwrap() {
            "89519ed" | "0cd96f6" => 2,
            SERIES_SAMPLES => 5,
            _ => 4,
        }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.join(file)
    }

    pub(crate) fn read(&self, file: &str) -> String {
        let path = self.path(file);
        std::fs::read_to_string(&path).unwrap_or_else(|err| panic!("{}: {err}", path.display()))
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path(file), text).unwrap();
    }
}
