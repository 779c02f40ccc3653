//! Reports progress on stderr, so that a long run is never silent.

use std::fmt::Display;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const MAX_SILENCE: Duration = Duration::from_secs(10);

/// The name of the running scenario. Each report marks it as changed.
#[derive(Clone)]
pub(super) struct Progress(watch::Sender<&'static str>);

impl Progress {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new("setup"))
    }

    pub(super) fn begin(&self, scenario: &'static str) {
        self.0.send_replace(scenario);
    }

    pub(super) fn report(&self, step: impl Display) {
        self.0.send_modify(|scenario| note!("{scenario}, {step}"));
    }

    /// Covers the steps that report nothing themselves, such as filling a store.
    pub(super) async fn report_while_silent(self) {
        let started = Instant::now();
        loop {
            if timeout(MAX_SILENCE, self.0.subscribe().changed()).await.is_err() {
                self.report(format!("still running, {} s in total", started.elapsed().as_secs()));
            }
        }
    }
}
