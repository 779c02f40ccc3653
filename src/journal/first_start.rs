//! `journal/first-start.json`: when the directory was first started with a journal.
//!
//! The messages from before need no check for cancelled retries, so turning the journal on does not
//! make their deliveries depend on the peers.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::queue::StartupCheck;
use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FirstStart {
    started_ms: EpochMs,
}

/// Returns the time of the first start, and whether this is a later one. If the file is damaged,
/// all unjournaled messages are checked. Blocks.
pub(super) fn record(disk: &Disk, data_dir: &Path, now_ms: EpochMs) -> (EpochMs, StartupCheck) {
    let path = data_dir.join("journal/first-start.json");
    let is_first = matches!(path.try_exists(), Ok(false));
    let file = StateFile::<FirstStart>::new(disk.clone(), path, Policy::Cache);
    let (started_ms, check) = match file.load() {
        Ok(Some(FirstStart { started_ms })) => return (started_ms, StartupCheck::Needed),
        Ok(None) if is_first => (now_ms, StartupCheck::NotNeeded),
        Ok(None) => (EpochMs::MIN, StartupCheck::Needed),
        Err(err) => {
            tracing::warn!(%err, "checking all unjournaled messages for cancelled retries");
            return (EpochMs::MIN, StartupCheck::Needed);
        }
    };
    if let Err(err) = file.save_blocking(&FirstStart { started_ms }) {
        tracing::warn!(%err, "cannot write journal/first-start.json; the next start tries again");
    }
    (started_ms, check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_file_excludes_no_message_from_the_check() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("journal")).unwrap();
        let start = |now_ms| record(&Disk::default(), dir.path(), now_ms);
        assert_eq!(start(5), (5, StartupCheck::NotNeeded));
        assert_eq!(start(6), (5, StartupCheck::Needed));
        std::fs::write(dir.path().join("journal/first-start.json"), "{").unwrap();
        assert_eq!([start(7), start(8)], [(EpochMs::MIN, StartupCheck::Needed); 2]);
    }
}
