//! Compatibility with releases. The tests check this build against recordings, and do not need the
//! releases' programs.
//!
//! | directory | contents |
//! |---|---|
//! | `compat/interfaces` | what the last release documents, and the intended [`breaks`] of that |
//! | `compat/COMMIT` | the data directories, exports and journals that one release has written |
//!
//! To add a release:
//!
//! 1. Append its commit to `RELEASES` in `deploy/lib/released.sh`.
//! 2. Record it. This adds its samples, replaces the interfaces, and empties the list of breaks.
//!
//!    ```text
//!    ./tests/run.sh --test suite --test combination -- --ignored --skip formats:: compat:: journal::released::
//!    ```
//! 3. Review the changes to the interfaces. If a line describes a passing state, remove it, and name
//!    it in `depends_on_timing` in `compat/api.rs`. Name a new route that the manual does not show
//!    in `INTERNAL_ROUTES`.
//!
//! If the release has a new disk format, also give it in `Samples` here, and in
//! `tests/combination/journal/released.rs`, which checks the journals on a stock broker.

mod api;
mod breaks;
pub(crate) mod contract;
mod data;
mod formats;
pub(crate) mod http;
mod openapi;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::support::releases;

/// The release before it has no export; `formats` checks a directory of its format.
const FIRST_WITH_SAMPLES: &str = "89519ed";
/// A build of 0.4.0 from shortly before its release. It has written only the samples of series.
const FIRST_WITH_SERIES: &str = "de0b82c3";
const FIRST_WITH_SERIES_PAUSES: &str = "8962cc07";

/// The manual does not show them. The upgrade tests cover those that peers use.
const INTERNAL_ROUTES: [&str; 12] = [
    "/api/v1/cancels",
    "/api/v1/copies",
    "/api/v1/copies/cancelled",
    "/api/v1/import/check",
    "/api/v1/import/endings",
    "/api/v1/journal/acknowledge",
    "/api/v1/names",
    "/api/v1/overrides",
    "/api/v1/peers/introduction",
    "/api/v1/peers/presence",
    "/api/v1/recall",
    "/api/v1/transactions",
];

fn interfaces_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/compat/interfaces").join(name)
}

/// Paragraphs of a name and its indented lines.
fn parse_paragraphs(text: &str) -> BTreeMap<String, BTreeSet<String>> {
    let parse = |paragraph: &str| {
        let mut lines = paragraph.lines().map(|line| line.trim().to_owned());
        Some((lines.next()?, lines.collect()))
    };
    text.split("\n\n").filter_map(parse).collect()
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

/// The other tests find the samples by these lists, and fail if a file is missing.
#[test]
fn no_release_has_samples_that_the_tests_leave_out() {
    let root = releases::samples_of("");
    let entries = std::fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().file_name());
    let mut commits = BTreeSet::from_iter(entries.map(|name| name.into_string().unwrap()));
    commits.retain(|name| name.chars().all(|it| it.is_ascii_hexdigit()));
    let mut checked = BTreeSet::from_iter(releases::since(FIRST_WITH_SAMPLES));
    checked.insert(FIRST_WITH_SERIES);
    assert_eq!(Vec::from_iter(&commits), Vec::from_iter(checked));

    let series = commits.iter().map(|commit| Samples::series_of(commit).dir);
    let checked = Samples::all_series().map(|samples| samples.dir);
    assert_eq!(BTreeSet::from_iter(series.filter(|dir| dir.exists())), checked.collect());
}
