//! `other-proxies.json`: the topics that the proxies that are not peers have messages of. A broker
//! forgets a stopped proxy, so only this file tells a restarted one about it.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::TopicClaims;
use super::others::SavedProxy;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};

#[derive(Serialize, Deserialize)]
struct Contents {
    proxies: Vec<SavedProxy>,
}

pub(crate) struct SavedClaims {
    file: StateFile<Contents>,
    may_have_changed: Notify,
}

impl SavedClaims {
    /// Adds the file's claims to `claims`. Blocks.
    pub(crate) fn load(
        disk: Disk,
        data_dir: &Path,
        claims: &TopicClaims,
    ) -> Result<Self, LoadError> {
        let path = data_dir.join("other-proxies.json");
        let file = StateFile::<Contents>::new(disk, path, Policy::Cache);
        let proxies = file.load()?.map(|it| it.proxies).unwrap_or_default();
        claims.table.lock().others.restore(proxies, tokio::time::Instant::now());
        Ok(Self { file, may_have_changed: Notify::new() })
    }

    pub(crate) fn save_soon(&self) {
        self.may_have_changed.notify_one();
    }

    /// Never returns.
    pub(crate) async fn keep_saved(&self, claims: &TopicClaims) {
        // No file is created until another proxy has messages.
        let mut has_file = self.file.path().exists();
        let (mut saved_version, mut is_failing) = (None, false);
        loop {
            self.may_have_changed.notified().await;
            let version = Some(claims.table.lock().others.version());
            if version == saved_version {
                continue;
            }
            let proxies = claims.table.lock().others.to_saved();
            has_file |= !proxies.is_empty();
            let result = if has_file { self.file.save(Contents { proxies }).await } else { Ok(()) };
            if !is_failing && let Err(err) = &result {
                tracing::warn!(%err, "cannot save the claims of the proxies that are not peers");
            }
            is_failing = result.is_err();
            saved_version = version.filter(|_| !is_failing);
        }
    }
}
