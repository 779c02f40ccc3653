//! Which releases this one works with.

use std::fmt;

use serde::Deserialize;

/// This build's release.
pub(crate) const CURRENT: &str = env!("CARGO_PKG_VERSION");
/// The oldest release that can be a peer, or the target of an evacuation or a command.
pub(crate) const OLDEST_SUPPORTED: Release = Release([0, 6, 0]);

/// Major, minor and patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release([u32; 3]);

/// The part of the statistics that names the release.
#[derive(Deserialize)]
pub(super) struct StatsVersion {
    pub(super) version: String,
}

impl Release {
    /// Ignores a suffix such as `-rc.1`.
    pub(super) fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split(['.', '-', '+']).map(|it| it.parse().ok());
        Some(Self([numbers.next()??, numbers.next()??, numbers.next()??]))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// What to do if a peer has rejected a request as invalid. `version` is its release header, and a
/// peer without one is older. `None` if it runs this release.
pub(super) fn upgrade_remedy(version: Option<&str>) -> Option<&'static str> {
    if version == Some(CURRENT) {
        None
    } else if version.and_then(Release::parse) > Release::parse(CURRENT) {
        Some("if its newer release is the cause, upgrade the other proxies")
    } else {
        Some("if its older release is the cause, upgrade that proxy")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        let is_supported = |version| Release::parse(version).map(|it| it >= OLDEST_SUPPORTED);
        for version in [CURRENT, "0.6.0", "0.7.0-rc.1", "0.10.0", "1.0.0"] {
            assert_eq!(is_supported(version), Some(true), "{version}");
        }
        for version in ["0.1.0", "0.5.12"] {
            assert_eq!(is_supported(version), Some(false), "{version}");
        }
        for version in ["", "0.6", "latest"] {
            assert_eq!(is_supported(version), None, "{version}");
        }
    }
}
