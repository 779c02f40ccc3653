//! Lets a master wait for its slave while that is healthy, and keeps the queue going while it is not.
//!
//! An entry counts once the master has it. If its response is overdue, the worker therefore reads
//! it back. Later entries do not wait for the slave until a probe has got code 0.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::link::Link;
use crate::api::journal::Replication;
use crate::clock::since_boot;
use crate::journal::broker::view::heartbeat_interval;
use crate::journal::queue::Queue;
use crate::remoting::code::response::{FLUSH_SLAVE_TIMEOUT, SUCCESS};
use crate::task::spawn_boxed;
use crate::upstream::UpstreamError;

/// A response is overdue after this fraction of `--journal-wait`, so its requests still succeed.
const OVERDUE_DIVISOR: u32 = 4;
const READ_BACK_INTERVAL: Duration = Duration::from_millis(25);
const MIN_PROBE_PAUSE: Duration = Duration::from_secs(1);
/// Brokers up to 4.9.2 hold up other sends while a probe waits, so the pause grows with that wait.
const PAUSE_PER_WAIT: u32 = 4;
/// A 4.x master drops a silent slave after 20 s, and then responds at once.
const MAX_PROBE_PAUSE: Duration = Duration::from_secs(21);

/// Whether a queue's entries wait for the slave. It outlasts connections.
#[derive(Default)]
pub(super) enum SlaveWait {
    #[default]
    On,
    /// An overdue entry or a probe awaits its response. The task returns [`record_code`]'s result.
    Testing(JoinHandle<Option<Duration>>),
    /// Until the next probe, on the [`since_boot`] clock.
    OffUntil(Duration),
}

/// A message that the master has.
pub(super) struct Stored {
    /// For a misplaced entry, this may be only a lower bound.
    pub(super) offset: u64,
    /// A second broker has it too, and all earlier entries.
    pub(super) is_replicated: bool,
}

impl SlaveWait {
    fn until(next_probe: Option<Duration>) -> Self {
        next_probe.map_or(Self::On, Self::OffUntil)
    }

    /// Starts a probe if one is due.
    fn is_on(&mut self, link: &Link) -> bool {
        if let Self::Testing(task) = self
            && let Some(result) = task.now_or_never()
        {
            *self = Self::until(result.ok().flatten());
        }
        let now = since_boot();
        if matches!(self, Self::OffUntil(next_probe) if *next_probe <= now) {
            let connection = Arc::clone(&link.connection);
            *self = Self::testing(link, async move { connection.probe_slave().await }.boxed(), now);
        }
        matches!(self, Self::On)
    }

    fn testing(
        link: &Link,
        response: BoxFuture<'static, anyhow::Result<i32>>,
        sent: Duration,
    ) -> Self {
        let queue = Arc::clone(&link.ctx.queue);
        Self::Testing(spawn_boxed(async move {
            let code = match response.await {
                Ok(code) => code,
                // Brokers from 4.7.0 to 4.9.2 serve the waiting sends one at a time.
                Err(err) if is_timeout(&err) => FLUSH_SLAVE_TIMEOUT,
                // Any other failure says nothing about the slave.
                Err(_) => queue.diagnostics.lock().slave_code,
            };
            record_code(&queue, code, sent)
        }))
    }

    /// Sends an entry that names the offset `expected`. Without `wait`, the master does not wait
    /// even for a healthy slave.
    pub(super) async fn store(
        &mut self,
        link: &Link,
        (body, expected): (Bytes, u64),
        wait: bool,
    ) -> anyhow::Result<Stored> {
        let replication = link.facts().replication;
        if replication == Replication::Dledger {
            // A new leader can lack an entry that no quorum has acknowledged.
            let (code, offset) = link.connection.append(body, wait).await?;
            ensure!(code == SUCCESS, "the broker responds with code {code}: it has no quorum");
            link.ctx.queue.diagnostics.lock().slave_code = SUCCESS;
            return Ok(Stored { offset, is_replicated: true });
        }
        if !(wait && self.is_on(link)) {
            let (_, offset) = link.connection.append(body, false).await?;
            return Ok(Stored { offset, is_replicated: false });
        }
        let sent = since_boot();
        let (connection, entry) = (Arc::clone(&link.connection), body.clone());
        let mut response = async move { connection.append(entry, true).await }.boxed();
        let offset = tokio::select! {
            biased;
            result = &mut response => {
                let (code, offset) = result?;
                *self = Self::until(record_code(&link.ctx.queue, code, sent));
                let is_replicated = code == SUCCESS && replication == Replication::Sync;
                return Ok(Stored { offset, is_replicated });
            }
            offset = read_back_when_overdue(link, &body, expected) => offset,
        };
        let code = response.map(|result| result.map(|(code, _)| code));
        *self = Self::testing(link, code.boxed(), sent);
        Ok(Stored { offset, is_replicated: false })
    }
}

/// Returns `expected` once the master has the entry there, or the next offset if it has another.
async fn read_back_when_overdue(link: &Link, body: &Bytes, expected: u64) -> u64 {
    let settings = &link.ctx.journal.settings;
    sleep((settings.wait / OVERDUE_DIVISOR).min(heartbeat_interval(settings.lease))).await;
    while let Ok(pulled) = link.connection.pull(expected, 1).await {
        if let Some(found) = pulled.bodies.first() {
            return expected + u64::from(found != body);
        }
        sleep(READ_BACK_INTERVAL).await;
    }
    // The append's own result decides.
    pending().await
}

/// Takes the code of a message that waited for the slave. Unless it is 0, returns when to probe.
fn record_code(queue: &Queue, code: i32, sent: Duration) -> Option<Duration> {
    queue.diagnostics.lock().slave_code = code;
    let now = since_boot();
    let pause = MIN_PROBE_PAUSE + now.saturating_sub(sent) * PAUSE_PER_WAIT;
    (code != SUCCESS).then_some(now + pause.min(MAX_PROBE_PAUSE))
}

fn is_timeout(err: &anyhow::Error) -> bool {
    matches!(err.downcast_ref::<UpstreamError>(), Some(UpstreamError::Timeout { .. }))
}
