//! Runs short jobs in batches on the runtime's blocking pool. Waking a thread costs more than a
//! lookup in cached files, so concurrent jobs share one wakeup. More threads join while a batch
//! waits for the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::yield_now;

use crate::clock::{Clock, SystemClock};
use crate::sync::Mutex;

const MAX_THREADS: usize = 8;
/// Callers wait while this many jobs are queued.
const MAX_QUEUED_JOBS: usize = 1_024;
const MAX_BATCH: usize = 32;
/// A batch that takes longer is probably waiting for the disk.
const SLOW_BATCH: Duration = Duration::from_millis(2);

/// Executes batches. Each thread has a clone.
pub(super) trait BatchRunner: Clone + Send + 'static {
    /// Includes the channel for its result. A job is dropped if the runtime shuts down.
    type Job: Send;

    fn run_batch(&self, jobs: Vec<Self::Job>);
}

pub(super) struct Batcher<R: BatchRunner> {
    state: Mutex<State<R::Job>>,
    capacity: Semaphore,
    clock: SystemClock,
}

struct State<J> {
    jobs: VecDeque<J>,
    /// The number of threads that are running or about to start.
    threads: usize,
    /// When a thread was last added or last took a batch.
    last_progress: Duration,
}

impl<R: BatchRunner> Default for Batcher<R> {
    fn default() -> Self {
        let state = State { jobs: VecDeque::new(), threads: 0, last_progress: Duration::ZERO };
        Self {
            state: Mutex::new(state),
            capacity: Semaphore::new(MAX_QUEUED_JOBS),
            clock: SystemClock::new(),
        }
    }
}

impl<R: BatchRunner> Batcher<R> {
    pub(super) async fn submit(self: &Arc<Self>, runner: &R, job: R::Job) {
        // The semaphore is never closed. The permit is returned when the job leaves the queue.
        let Ok(permit) = self.capacity.acquire().await else { return };
        permit.forget();
        let needs_thread = {
            let mut state = self.state.lock();
            state.jobs.push_back(job);
            self.reserve_thread(&mut state)
        };
        if needs_thread {
            let _start_on_drop = self.reserved_thread(runner);
            // Lets the other tasks that are ready add their jobs first.
            yield_now().await;
        }
    }

    /// Whether to start a thread, because jobs are waiting and none is taking them.
    fn reserve_thread(&self, state: &mut State<R::Job>) -> bool {
        let now = self.clock.monotonic();
        let is_stuck = state.threads == 0 || now >= state.last_progress + SLOW_BATCH;
        let reserve = is_stuck && state.threads < MAX_THREADS;
        if reserve {
            state.threads += 1;
            state.last_progress = now;
        }
        reserve
    }

    fn reserved_thread(self: &Arc<Self>, runner: &R) -> ReservedThread<R> {
        let worker = Worker { batcher: Arc::clone(self), runner: runner.clone(), is_done: false };
        ReservedThread { runtime: Handle::current(), worker: Some(Box::new(worker)) }
    }
}

/// Starts the thread when it is dropped, so that other callers' jobs survive a cancelled caller.
struct ReservedThread<R: BatchRunner> {
    runtime: Handle,
    worker: Option<Box<Worker<R>>>,
}

impl<R: BatchRunner> Drop for ReservedThread<R> {
    fn drop(&mut self) {
        if let Some(mut worker) = self.worker.take() {
            self.runtime.spawn_blocking(move || {
                while let Some(jobs) = worker.next_batch() {
                    worker.runner.run_batch(jobs);
                }
            });
        }
    }
}

struct Worker<R: BatchRunner> {
    batcher: Arc<Batcher<R>>,
    runner: R,
    is_done: bool,
}

impl<R: BatchRunner> Worker<R> {
    /// Returns the next jobs. If there are none, deregisters this thread.
    fn next_batch(&mut self) -> Option<Vec<R::Job>> {
        let mut state = self.batcher.state.lock();
        let count = state.jobs.len().min(MAX_BATCH);
        if count == 0 {
            state.threads -= 1;
            self.is_done = true;
            return None;
        }
        state.last_progress = self.batcher.clock.monotonic();
        self.batcher.capacity.add_permits(count);
        Some(state.jobs.drain(..count).collect())
    }
}

impl<R: BatchRunner> Drop for Worker<R> {
    /// A thread that panics or never starts must not leave callers waiting.
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let mut state = self.batcher.state.lock();
        state.threads -= 1;
        if state.threads == 0 {
            self.batcher.capacity.add_permits(state.jobs.len());
            state.jobs.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::sync::oneshot;

    use super::*;

    /// Passes the size of the batch to each job.
    #[derive(Clone)]
    struct Runner;

    impl BatchRunner for Runner {
        type Job = Box<dyn FnOnce(usize) + Send>;

        fn run_batch(&self, jobs: Vec<Self::Job>) {
            let size = jobs.len();
            jobs.into_iter().for_each(|job| job(size));
        }
    }

    async fn run<T: Send + 'static>(
        batcher: &Arc<Batcher<Runner>>,
        job: impl FnOnce(usize) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        batcher.submit(&Runner, Box::new(move |size| drop(sender.send(job(size))))).await;
        result.await.ok()
    }

    #[tokio::test]
    async fn jobs_that_are_ready_together_share_a_batch() {
        let batcher = Arc::default();
        let sizes = join_all((0..5).map(|_| run(&batcher, |size| size))).await;
        assert_eq!(sizes, [Some(5); 5]);
    }

    #[tokio::test]
    async fn every_job_runs_beyond_the_queue_limit() {
        let batcher = Arc::default();
        let jobs = (0..3 * MAX_QUEUED_JOBS).map(|at| run(&batcher, move |_| at));
        let expected: Vec<_> = (0..3 * MAX_QUEUED_JOBS).map(Some).collect();
        assert_eq!(join_all(jobs).await, expected);
        assert_eq!(batcher.capacity.available_permits(), MAX_QUEUED_JOBS);
    }

    #[tokio::test]
    async fn a_blocked_batch_does_not_block_later_jobs() {
        let batcher = Arc::default();
        let (release, released) = std::sync::mpsc::channel();
        let (start, started) = oneshot::channel();
        let blocked = run(&batcher, move |_| start.send(()).ok().and(released.recv().ok()));
        let later = async {
            started.await.unwrap();
            let blocked_since = batcher.clock.monotonic();
            while batcher.clock.monotonic() < blocked_since + SLOW_BATCH {
                yield_now().await;
            }
            run(&batcher, move |_| release.send(5).unwrap()).await
        };
        assert_eq!(tokio::join!(blocked, later), (Some(Some(5)), Some(())));
    }

    #[tokio::test]
    async fn a_cancelled_caller_still_starts_its_thread() {
        let batcher = Arc::new(Batcher::default());
        let (sender, ran) = oneshot::channel();
        let job = Box::new(move |size| sender.send(size).unwrap());
        assert_eq!(batcher.submit(&Runner, job).now_or_never(), None);
        assert_eq!(ran.await, Ok(1));
    }

    #[tokio::test]
    async fn a_panic_fails_the_waiting_callers() {
        let batcher = Arc::default();
        let jobs = (0..2 * MAX_BATCH).map(|_| run(&batcher, |_| panic!("expected")));
        assert_eq!(join_all(jobs).await, [None::<()>; 2 * MAX_BATCH]);
    }
}
