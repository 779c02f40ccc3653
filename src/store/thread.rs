//! Spawns store threads that abort the process on a panic.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use crate::task::next_start_delay;

/// Starts a store thread. A panic aborts the process: a restart by the supervisor is better than a
/// proxy that runs but accepts or delivers nothing.
pub(super) fn spawn(
    name: &'static str,
    body: impl FnOnce() + Send + 'static,
) -> std::io::Result<thread::JoinHandle<()>> {
    let delay = next_start_delay();
    thread::Builder::new().name(name.into()).spawn(move || {
        thread::sleep(delay);
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            tracing::error!(thread = name, "a store thread panicked; aborting the process");
            crate::logging::flush();
            std::process::abort();
        }
    })
}
