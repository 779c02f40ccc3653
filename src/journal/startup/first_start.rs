//! `journal/first-start.json`: where the log ended when the directory first had a journal, and
//! whether a proxy has been ready on it since.
//!
//! No standby has confirmed a change to the messages before that position.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};
use crate::journal::service::Journal;
use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Contents {
    log_end: u64,
    started_ms: EpochMs,
    #[serde(default)]
    has_been_ready: bool,
}

pub(crate) struct FirstStart {
    file: StateFile<Contents>,
    /// `None` if this is the first start. Zero if the position is unknown.
    pub(crate) log_end: Option<u64>,
    /// The directory has been in use since this time, or longer.
    started_ms: EpochMs,
    /// False if that is unknown.
    pub(crate) has_been_ready: bool,
}

/// How the directory was used before, judging by its other files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierUse {
    WithoutJournal,
    WithJournal,
    /// It has ownership files.
    AsOwner,
}

impl FirstStart {
    /// Call it before the store gets any request. Blocks.
    pub(crate) fn open(
        disk: &Disk,
        data_dir: &Path,
        earlier: EarlierUse,
        now_ms: EpochMs,
    ) -> std::io::Result<Self> {
        let path = data_dir.join("journal/first-start.json");
        let is_missing = matches!(path.try_exists(), Ok(false));
        let file = StateFile::<Contents>::new(disk.clone(), path, Policy::Cache);
        if let Some(Contents { log_end, started_ms, has_been_ready }) = file.load_or_log() {
            return Ok(Self { file, log_end: Some(log_end), started_ms, has_been_ready });
        }
        let is_first = is_missing && earlier == EarlierUse::WithoutJournal;
        // Release 0.2.0 (format 3) does not write the file. An upgraded directory is not a new one.
        let has_been_ready = is_missing && earlier == EarlierUse::AsOwner;
        // Save now, so that a restart after a crash is not mistaken for the first start.
        let contents = Contents { log_end: 0, started_ms: now_ms, has_been_ready };
        match file.save_blocking(&contents) {
            // Without this file, the directory would look upgraded once it has ownership files.
            Err(err) if earlier != EarlierUse::AsOwner => return Err(err),
            saved => warn_on_error(saved),
        }
        Ok(Self { file, log_end: (!is_first).then_some(0), started_ms: now_ms, has_been_ready })
    }

    /// Saves the position once the store knows it, and the readiness once the journal has started.
    pub(crate) async fn save(self, store: Store, journal: Arc<Journal>) {
        let started_ms = self.started_ms;
        let log_end = loop {
            match self.log_end.or_else(|| store.recovered_end().map(|end| end.0)) {
                Some(log_end) => break log_end,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        let contents = |has_been_ready| Contents { log_end, started_ms, has_been_ready };
        if self.log_end.is_none() {
            warn_on_error(self.file.save(contents(false)).await);
        }
        if self.has_been_ready {
            return;
        }
        while !journal.readiness.has_started() {
            sleep(POLL_INTERVAL).await;
        }
        warn_on_error(self.file.save(contents(true)).await);
    }
}

fn warn_on_error(saved: std::io::Result<()>) {
    if let Err(err) = saved {
        tracing::warn!(%err, "cannot write journal/first-start.json");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_position_excludes_no_message_from_the_check() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("journal")).unwrap();
        let open = || {
            FirstStart::open(&Disk::default(), dir.path(), EarlierUse::WithoutJournal, 7).unwrap()
        };
        assert_eq!(open().log_end, None);
        assert_eq!(open().log_end, Some(0));
        assert!(!open().has_been_ready);
        let contents = Contents { log_end: 5, started_ms: 6, has_been_ready: true };
        open().file.save_blocking(&contents).unwrap();
        assert_eq!((open().log_end, open().started_ms, open().has_been_ready), (Some(5), 6, true));
        std::fs::write(dir.path().join("journal/first-start.json"), "{").unwrap();
        assert_eq!((open().log_end, open().started_ms, open().has_been_ready), (Some(0), 7, false));
        std::fs::remove_file(dir.path().join("journal/first-start.json")).unwrap();
        let upgraded =
            FirstStart::open(&Disk::default(), dir.path(), EarlierUse::AsOwner, 7).unwrap();
        assert_eq!((upgraded.log_end, upgraded.has_been_ready), (Some(0), true));
    }

    #[test]
    fn only_a_directory_with_ownership_files_starts_without_saving_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let open =
            |earlier| FirstStart::open(&Disk::default(), &dir.path().join("gone"), earlier, 7);
        assert!(open(EarlierUse::WithJournal).is_err());
        assert!(open(EarlierUse::AsOwner).is_ok());
    }
}
