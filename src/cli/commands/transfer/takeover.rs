//! Waits for a proxy to load the messages that it has taken over.

use std::time::Duration;

use anyhow::bail;
use tokio::time::sleep;

use crate::api::client::{Request, Response};
use crate::api::journal::LoadState;
use crate::api::path;
use crate::cli::commands::admin::AdminOptions;
use crate::clock::{Clock, SystemClock};

/// A proxy loads over a million messages a minute.
const LOAD_TIMEOUT: Duration = Duration::from_mins(10);
/// A longer pause means that the load needs space, which only the caller or an operator can free.
const MAX_PAUSE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn is_loading(response: &Response) -> bool {
    response.journal_scope().is_some_and(|scope| scope.load.is_some())
}

/// Returns true when the load has ended or stays paused, and false if the request must be repeated
/// to start it.
pub(super) async fn await_load(proxy: &AdminOptions) -> anyhow::Result<bool> {
    note!("waiting: the proxy is loading the messages that it has taken over");
    let clock = SystemClock::new();
    let mut running_at = clock.monotonic();
    loop {
        let response = proxy.send(Request::get(path::LIVE)).await?;
        let now = clock.monotonic();
        match response.journal_scope().and_then(|scope| scope.load) {
            None => return Ok(true),
            Some(LoadState::Deferred) => return Ok(false),
            Some(LoadState::Paused) if now - running_at > MAX_PAUSE => return Ok(true),
            Some(LoadState::Paused) => {}
            Some(LoadState::Running) => running_at = now,
        }
        if now > LOAD_TIMEOUT {
            bail!("the proxy is still loading a journal; `journal` says if anything blocks that");
        }
        sleep(POLL_INTERVAL).await;
    }
}
