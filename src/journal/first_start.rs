//! `journal/first-start.json`: where the log ended when the directory first had a journal.
//!
//! The messages from before need no check for cancelled retries, so turning the journal on does not
//! make their deliveries depend on the peers.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::disk::Disk;
use crate::disk::state_file::{Policy, StateFile};
use crate::store::Store;

const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Contents {
    log_end: u64,
}

pub(super) struct FirstStart {
    file: StateFile<Contents>,
    /// `None` if this is the first start. Zero if the position is unknown.
    pub(super) log_end: Option<u64>,
}

impl FirstStart {
    /// Call it before the store gets any request. Blocks.
    pub(super) fn open(disk: &Disk, data_dir: &Path) -> Self {
        let path = data_dir.join("journal/first-start.json");
        let is_first = matches!(path.try_exists(), Ok(false));
        let file = StateFile::<Contents>::new(disk.clone(), path, Policy::Cache);
        if let Some(Contents { log_end }) = file.load_or_log() {
            return Self { file, log_end: Some(log_end) };
        }
        // After a crash, the next start must not pass for the first.
        warn_on_error(file.save_blocking(&Contents { log_end: 0 }));
        Self { file, log_end: (!is_first).then_some(0) }
    }

    /// At the first start, saves the position once the store knows it.
    pub(super) async fn save(self, store: Store) {
        while self.log_end.is_none() {
            match store.recovered_end() {
                Some(end) => {
                    return warn_on_error(self.file.save(Contents { log_end: end.0 }).await);
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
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
        let open = || FirstStart::open(&Disk::default(), dir.path());
        assert_eq!(open().log_end, None);
        assert_eq!(open().log_end, Some(0));
        open().file.save_blocking(&Contents { log_end: 5 }).unwrap();
        assert_eq!(open().log_end, Some(5));
        std::fs::write(dir.path().join("journal/first-start.json"), "{").unwrap();
        assert_eq!(open().log_end, Some(0));
    }
}
