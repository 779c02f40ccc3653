//! The releases and modes of `matrix.txt`.

use std::fmt;

/// How a broker is deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Single,
    /// A `SYNC_MASTER` with a slave.
    Sync,
    /// A DLedger group of one.
    Dledger,
    Acl,
}

impl Mode {
    pub(crate) const ALL: [Self; 4] = [Self::Single, Self::Sync, Self::Dledger, Self::Acl];

    /// The name in `matrix.txt` and on the command line.
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// A broker release in one mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Combination {
    pub(crate) release: &'static str,
    pub(crate) mode: Mode,
}

impl Combination {
    /// All combinations, oldest release first.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for line in include_str!("matrix.txt").lines().filter(|line| !line.starts_with('#')) {
            let (release, modes) = line.split_once(' ').expect("a release and its modes");
            for name in modes.split(' ') {
                let mode = Mode::ALL.into_iter().find(|mode| mode.name() == name);
                all.push(Self { release, mode: mode.expect("a known mode") });
            }
        }
        all
    }

    /// Parses a name such as `4.8.0:dledger`.
    pub(crate) fn named(name: &str) -> Self {
        let found = Self::all().into_iter().find(|it| it.to_string() == name);
        found.unwrap_or_else(|| panic!("{name} is not in matrix.txt"))
    }

    /// 4.2.0 never asks a producer about an open transaction.
    pub(crate) fn has_check_back(self) -> bool {
        self.is_at_least([4, 3, 0])
    }

    /// 5.3.3 has only ACL 2.0, which keeps its users in the broker's store.
    pub(crate) fn has_plain_acl(self) -> bool {
        !self.is_at_least([5, 3, 3])
    }

    /// These releases and the 4.9.7 client disagree on whether `_UNIQUE_KEY_QUERY` is signed.
    pub(crate) fn rejects_signed_queries(self) -> bool {
        self.mode == Mode::Acl && self.is_at_least([4, 7, 0]) && !self.is_at_least([5, 1, 0])
    }

    fn is_at_least(self, release: [u32; 3]) -> bool {
        self.release.split('.').map(|part| part.parse::<u32>().unwrap()).ge(release)
    }
}

impl fmt::Display for Combination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.release, self.mode.name())
    }
}
