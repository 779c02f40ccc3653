//! Threads for what may take long. Messages come first: these have what the others leave.

use std::io;
use std::sync::LazyLock;
use std::thread;

use tokio::runtime::{Builder, Runtime};

/// Of 19, the least urgent.
const NICE: i32 = 10;
/// For what takes minutes.
const NICER: i32 = 15;

/// Has this thread wait behind all that accept, relay and deliver.
pub(crate) fn step_back() {
    be(NICE);
}

/// As [`step_back`], behind those who have done that.
pub(crate) fn step_further_back() {
    be(NICER);
}

fn be(nice: i32) {
    // Of this thread alone, on Linux.
    if let Err(err) = rustix::process::setpriority_process(None, nice) {
        tracing::debug!(%err, "a thread in the background runs at full priority");
    }
}

/// For long work, now and then: whoever wakes up waits for milliseconds otherwise, even behind a thread that has
/// stepped back.
pub(crate) fn let_others_go_first() {
    thread::yield_now();
}

/// Threads that have stepped back. They stay for a while: to start and to end one costs others more than most work does.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread().thread_name("background").on_thread_start(step_back).build()
});

/// Does it on a thread that has stepped back, whether or not somebody still waits for it.
///
/// # Errors
///
/// There are no such threads, or it panicked.
pub(crate) async fn aside<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let threads = THREADS.as_ref().map_err(|err| io::Error::new(err.kind(), err.to_string()))?;
    threads.spawn_blocking(work).await.map_err(io::Error::other)
}
