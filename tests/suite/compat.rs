//! Compatibility with released binaries. The tests check this build against recordings, and do not
//! need the old binaries.
//!
//! | directory | contents |
//! |---|---|
//! | `compat/merged` | the contract and the API responses that any release has promised |
//! | `compat/COMMIT` | the data directories, exports and journals that one release has written |
//!
//! To add a release:
//!
//! 1. Append its commit to `RELEASES` in `deploy/lib/released.sh`.
//! 2. Build that commit, name the binary after it, and record. This adds lines to `merged`, and
//!    removes none.
//!
//!    ```text
//!    export ROCKETMQ_TIMER_PROXY_TEST_RECORD=/path/to/COMMIT
//!    cargo test --test suite compat:: -- --ignored --skip formats::
//!    ./tests/run.sh --test combination journal::released:: -- --ignored
//!    ```
//! 3. Review the added lines. If one describes a passing state, remove it, and name it in
//!    `depends_on_timing` in `compat/api.rs`.
//!
//! If the release has a new disk format, also give it in `Samples` here, and in
//! `tests/combination/journal/released.rs`, which checks the journals on a stock broker.

mod api;
pub(crate) mod contract;
mod data;
mod formats;
pub(crate) mod http;
mod openapi;

use std::path::{Path, PathBuf};

use crate::support::releases;

/// The release before it has no export; `formats` checks a directory of its format.
const FIRST_WITH_SAMPLES: &str = "89519ed";
/// A build of 0.4.0 from shortly before its release. It has written only the samples of series.
const FIRST_WITH_SERIES: &str = "de0b82c3";
const FIRST_WITH_SERIES_PAUSES: &str = "8962cc07";

/// A file of the recordings that all releases share.
fn merged_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/compat/merged").join(name)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|err| panic!("{}: {err}", path.display()))
}

/// A directory with files that one release has written.
struct Samples {
    dir: PathBuf,
    /// The format of its data directories.
    format: u64,
}

impl Samples {
    fn of(commit: &str) -> Self {
        let format = match commit {
            "89519ed" | "0cd96f6" => 2,
            _ => 4,
        };
        Self { dir: releases::samples_of(commit), format }
    }

    fn all() -> impl Iterator<Item = Self> {
        releases::since(FIRST_WITH_SAMPLES).into_iter().map(Self::of)
    }

    fn series_of(commit: &str) -> Self {
        Self { dir: releases::samples_of(commit).join("series"), format: 5 }
    }

    fn all_series() -> impl Iterator<Item = Self> {
        let later = releases::since(FIRST_WITH_SERIES_PAUSES);
        [FIRST_WITH_SERIES].into_iter().chain(later).map(Self::series_of)
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.join(file)
    }

    fn read(&self, file: &str) -> String {
        read(&self.path(file))
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::create_dir_all(&self.dir).unwrap();
        std::fs::write(self.path(file), text).unwrap();
    }
}
