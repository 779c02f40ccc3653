//! Reports and waits for the progress of the store's startup.

use tokio::time::{Instant, timeout_at};

use super::handle::Store;
use super::message::Lsn;
use super::query::LookupError;
use crate::clock::EpochMs;

impl Store {
    /// Every record from this position on was written by this process. `None` during recovery.
    pub(crate) fn recovered_end(&self) -> Option<Lsn> {
        self.shared.at_start.log_end.get().copied()
    }

    /// The latest due time of a message that earlier processes had made near, whatever their clocks
    /// showed. It is known before [`Self::recovered_end`].
    pub(crate) fn recovered_near_ms(&self) -> Option<EpochMs> {
        self.shared.at_start.near_ms.get().copied()
    }

    /// Returns when recovery has ended, or the store has closed.
    pub(crate) async fn wait_recovered(&self) {
        let mut closed = self.shared.closed.clone();
        tokio::select! {
            _ = self.shared.at_start.log_end.wait() => {}
            _ = closed.wait_for(|closed| *closed) => {}
        }
    }

    /// Waits until lookups can succeed. Fails at once if the key index has failed.
    pub(crate) async fn wait_ready(&self, deadline: Instant) -> Result<(), LookupError> {
        let key_index = &self.shared.finder.key_index;
        let ready = async {
            self.wait_recovered().await;
            key_index.latest()?;
            while !key_index.has_caught_up() && key_index.wait_caught_up().await.is_err() {
                if key_index.has_failed() {
                    return Err(LookupError::NotReady);
                }
            }
            Ok(())
        };
        timeout_at(deadline, ready).await.unwrap_or(Err(LookupError::NotReady))
    }
}
