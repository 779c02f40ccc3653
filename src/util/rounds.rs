//! Collects concurrent jobs into rounds, which share costs such as a wakeup, a request or a sync.
//!
//! A round begins as soon as the previous one has ended or has proved slow. No job joins a round
//! that has begun.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::slowdown::RequestTimeout;
use crate::sync::Mutex;

/// A round that takes longer is probably waiting for the disk or a peer.
const SLOW_ROUND: RequestTimeout = RequestTimeout::from_millis(2);

/// Its callers must limit the number of queued jobs.
pub(crate) struct Rounds<J> {
    /// The latest round, which its task owns. It has no jobs once it has begun.
    latest: Mutex<Weak<Round<J>>>,
    running: Arc<Semaphore>,
}

struct Round<J> {
    jobs: Mutex<Vec<J>>,
    /// Has no permits, and is closed when the round has ended.
    end: Semaphore,
}

impl<J: Send + 'static> Rounds<J> {
    pub(crate) fn new(max_running: usize) -> Self {
        Self { latest: Mutex::default(), running: Arc::new(Semaphore::new(max_running)) }
    }

    /// Adds the job to the next round. For a new round, `runner` gives the function that runs it.
    /// Jobs are dropped if the runtime shuts down.
    pub(crate) fn submit<R: FnOnce(Vec<J>) -> BoxFuture<'static, ()> + Send + 'static>(
        &self,
        job: J,
        has_room: impl FnOnce(&[J]) -> bool,
        runner: impl FnOnce() -> R,
    ) {
        let mut latest = self.latest.lock();
        let previous = latest.upgrade();
        if let Some(mut jobs) = previous.as_ref().map(|it| it.jobs.lock())
            && !jobs.is_empty()
            && has_room(&jobs)
        {
            return jobs.push(job);
        }
        let round = Arc::new(Round { jobs: Mutex::new(vec![job]), end: Semaphore::new(0) });
        *latest = Arc::downgrade(&round);
        drop(latest);
        let (run, running) = (runner(), Arc::clone(&self.running));
        tokio::spawn(async move {
            if let Some(previous) = previous {
                drop(timeout(SLOW_ROUND.get(), previous.end.acquire()).await);
            }
            // Lets the other tasks that are ready add their jobs first.
            yield_now().await;
            // The semaphore is never closed.
            let _permit = running.acquire().await;
            let jobs = std::mem::take(&mut *round.jobs.lock());
            run(jobs).await;
            round.end.close();
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn jobs_share_a_round_until_it_is_full_or_has_begun() {
        let rounds = Rounds::new(3);
        let (sender, mut begun) = unbounded_channel();
        let never_ending = || {
            let sender = sender.clone();
            move |jobs: Vec<u8>| {
                sender.send(jobs).unwrap();
                pending().boxed()
            }
        };
        let submit = |job| rounds.submit(job, |jobs| jobs.len() < 3, never_ending);
        (1..=4).for_each(submit);
        assert_eq!(begun.recv().await.unwrap(), [1, 2, 3]);
        submit(5);
        assert_eq!(begun.recv().await.unwrap(), [4, 5]);
        submit(6);
        assert_eq!(begun.recv().await.unwrap(), [6]);
        submit(7);
        assert!(timeout(100 * SLOW_ROUND.get(), begun.recv()).await.is_err());
    }
}
