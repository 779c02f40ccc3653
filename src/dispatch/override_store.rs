//! Persists operator overrides. Each change is written to disk before the dispatcher applies it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use tokio::sync::Semaphore;

use super::admin_handle::Controls;
use super::overrides::Steering;
use crate::clock::{Clock, EpochMs};
use crate::disk::json_file;

/// Maximum number of overrides, including removals that are remembered for peers.
const MAX_ENTRIES: usize = 10_000;

/// The persistent overrides.
pub(crate) struct Helm {
    file: PathBuf,
    clock: Arc<dyn Clock>,
    /// Set once the dispatcher has started.
    pub(crate) controls: Arc<OnceLock<Controls>>,
    current: ArcSwap<Steering>,
    /// Serializes changes.
    turn: Semaphore,
}

impl Helm {
    /// Loads the persisted overrides.
    pub(crate) fn read(data_dir: &Path, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let file = data_dir.join("steering.json");
        let current = ArcSwap::from_pointee(json_file::try_read(&file)?.unwrap_or_default());
        Ok(Self { file, clock, controls: Arc::default(), current, turn: Semaphore::new(1) })
    }

    /// Returns the overrides currently in effect.
    pub(crate) fn steering(&self) -> Steering {
        Steering::clone(&self.current.load()).at(self.clock.wall_ms())
    }

    pub(crate) fn now_ms(&self) -> EpochMs {
        self.clock.wall_ms()
    }

    /// Adopts the changes that peers have made.
    pub(crate) async fn merge(self: &Arc<Self>, others: &[Steering]) -> io::Result<()> {
        for other in others {
            if self.steering().is_behind(other, self.now_ms()) {
                let other = other.clone();
                self.change(move |own| own.merge(&other)).await?;
            }
        }
        Ok(())
    }

    /// On return the change is durable and in effect. It completes even if the caller gives up.
    pub(crate) async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Steering) + Send + 'static,
    ) -> io::Result<()> {
        let this = Arc::clone(self);
        tokio::spawn(async move { this.apply(change).await }).await?
    }

    async fn apply(&self, change: impl FnOnce(&mut Steering)) -> io::Result<()> {
        let _turn = self.turn.acquire().await.map_err(io::Error::other)?;
        let mut steering = self.steering();
        change(&mut steering);
        let mut steering = steering.at(self.now_ms());
        if steering.entries() > MAX_ENTRIES {
            return Err(io::Error::other(format!(
                "too many overrides: at most {MAX_ENTRIES} may be active or removed within 30 \
                 days"
            )));
        }
        json_file::write(&self.file, steering.clone()).await?;
        self.current.store(Arc::new(steering.clone()));
        let Some(controls) = self.controls.get() else { return Ok(()) };
        controls.steer(steering.clone()).await;
        if steering.stopped_ms.len() < steering.paused.len() {
            for topic in steering.paused.keys() {
                steering.stopped_ms.entry(topic.clone()).or_insert(self.now_ms());
            }
            // Without this, a cancel after a restart merely reports `maybe` more often.
            drop(json_file::write(&self.file, steering.clone()).await);
            self.current.store(Arc::new(steering));
        }
        Ok(())
    }
}
