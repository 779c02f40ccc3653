//! Spawns boxed futures and closures, to shorten the build.
//!
//! Tokio's task code is compiled again for each type that is spawned. Boxed tasks with the same
//! output share one copy. The message path calls Tokio directly, which saves the allocation.

mod start_delay;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle, JoinSet};

pub(crate) use self::start_delay::next_start_delay;

/// Like [`tokio::spawn`].
pub(crate) fn spawn_boxed<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Like [`spawn_boxed`], for a task that outlives requests. Tests can delay its start.
pub(crate) fn spawn_long_lived<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(with_start_delay(task.boxed()))
}

fn with_start_delay<T: 'static>(task: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    let delay = next_start_delay();
    if delay.is_zero() {
        return task;
    }
    Box::pin(async move {
        tokio::time::sleep(delay).await;
        task.await
    })
}

/// Like [`tokio::task::spawn_blocking`].
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Limits the threads that one kind of blocking work occupies. Further jobs wait in order.
pub(crate) struct ThreadLimit(Semaphore);

impl ThreadLimit {
    pub(crate) const fn new(threads: usize) -> Self {
        Self(Semaphore::const_new(threads))
    }

    /// Like [`spawn_blocking`]. Once the work has started, it completes without its caller.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let permit = self.0.acquire().await;
        let limited = move || {
            let _permit = permit;
            work()
        };
        spawn_blocking(limited).await
    }
}

pub(crate) trait JoinSetExt<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static);

    /// Like [`spawn_long_lived`].
    fn spawn_long_lived(&mut self, task: impl Future<Output = T> + Send + 'static);
}

impl<T: Send + 'static> JoinSetExt<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.spawn(task.boxed());
    }

    fn spawn_long_lived(&mut self, task: impl Future<Output = T> + Send + 'static) {
        self.spawn(with_start_delay(task.boxed()));
    }
}
