//! Spawns boxed futures and closures, to shorten the build.
//!
//! Tokio's task code is compiled again for each type that is spawned. Boxed tasks with the same
//! output share one copy. The message path calls Tokio directly, which saves the allocation.

use futures_util::FutureExt;
use tokio::task::{JoinHandle, JoinSet};

/// Like [`tokio::spawn`].
pub(crate) fn spawn_boxed<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Like [`tokio::task::spawn_blocking`].
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

pub(crate) trait JoinSetExt<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static);
}

impl<T: Send + 'static> JoinSetExt<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.spawn(task.boxed());
    }
}
