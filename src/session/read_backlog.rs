//! Notices that a client's data arrives faster than its session reads it.

use std::time::Duration;

use tokio::time::Instant;

use crate::task::spawn_boxed;
use crate::util::slowdown::RequestTimeout;

/// How long a session reads without letting the other tasks run.
const TURN: Duration = Duration::from_millis(8);
/// A shorter backlog is a burst, or the window of a pipeline.
const MIN_LASTING: RequestTimeout = RequestTimeout::from_millis(50);

/// A series of reads that have each filled the buffer.
#[derive(Clone, Copy)]
pub(super) struct ReadBacklog {
    since: Instant,
    turn_start: Instant,
}

impl ReadBacklog {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, turn_start: now }
    }

    pub(super) fn is_lasting(&self, now: Instant) -> bool {
        now.duration_since(self.since) >= MIN_LASTING.get()
    }

    /// If the turn is over, waits until the runtime has checked its sockets and timers.
    pub(super) async fn end_turn_if_due(&mut self, now: Instant) {
        if now.duration_since(self.turn_start) < TURN {
            return;
        }
        // A yield in this task would end early, because each of its responses wakes it. While a task
        // is ready, Tokio checks only after 61 polls, which would be as many turns.
        drop(spawn_boxed(tokio::task::yield_now()).await);
        self.turn_start = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_session_that_is_woken_all_the_time_lets_yielded_tasks_run() {
        let session = tokio::spawn(async {
            let has_run = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&has_run);
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                flag.store(true, Ordering::Relaxed);
            });
            let start = Instant::now();
            let mut backlog = ReadBacklog::new(start);
            let mut turns = pin!(async {
                backlog.end_turn_if_due(start + TURN).await;
                backlog.end_turn_if_due(Instant::now() + TURN).await;
            });
            poll_fn(|cx| {
                cx.waker().wake_by_ref();
                turns.as_mut().poll(cx)
            })
            .await;
            has_run.load(Ordering::Relaxed)
        });
        assert!(session.await.unwrap());
    }
}
