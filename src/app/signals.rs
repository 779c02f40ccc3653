//! The signals that the proxy handles: SIGTERM and SIGINT stop it, and SIGHUP reloads its files.

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

use crate::task::spawn_boxed;
use crate::util::reload;

/// None of the three signals ends the process once this has been created, even after it is dropped.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// A task of its own, so that it also runs during startup and shutdown.
    _reloads: AbortOnDropHandle<()>,
}

impl Signals {
    /// Requires a runtime.
    pub(crate) fn listen() -> anyhow::Result<Self> {
        let mut hangup = signal(SignalKind::hangup()).context("cannot listen for SIGHUP")?;
        let reloads = async move {
            while hangup.recv().await.is_some() {
                tracing::info!("SIGHUP: reloading changed certificates, tokens, ACL and secrets");
                reload::request_poll();
            }
        };
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?,
            _reloads: AbortOnDropHandle::new(spawn_boxed(reloads)),
        })
    }

    /// Waits for a request to stop, and returns the signal's name.
    pub(crate) async fn stop_requested(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
