//! The per-broker task that connects, reads bodies, sends requests and reports the outcomes.
//!
//! All I/O for a broker happens here, so a slow broker delays no other. Jobs are read in chunks and
//! sent in arrival order. Jobs that a lane started together form a [`SendWave`].
//! Poison message suspects are sent separately.
//! [`super::dispatcher`] decides what happens after an attempt.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::{MissedTickBehavior, interval};

use super::batch_support::{BatchSupport, BatchTarget};
use super::batching::unsign;
use super::body_budget::BudgetShare;
use super::broker_context::BrokerContext;
use super::broker_table::BrokerIndex;
use super::event::{DispatchError, DispatchEvent};
use super::forward::depends_on_version;
use super::isolated_send::{IsolatedResult, ping};
use super::master_watch::MasterWatch;
use super::send_attempt::{SendJob, SendOutcome, prepare_send};
use super::send_checks::CheckResults;
use super::send_wave::{RequestResult, SendWave};
use super::source::Source;
use crate::clock::Clock;
use crate::remoting::command::Command;
use crate::shutdown::Stage;
use crate::store::{Due, Held, ReadError};
use crate::upstream::broker_metadata::BrokersWithoutAcl;
use crate::upstream::client::Client;
use crate::upstream::settings::broker_config::BrokerConfig;
use crate::util::slowdown::RequestTimeout;

/// Messages per disk read. Kept small because the first message waits for the whole read.
const READ_CHUNK_MESSAGES: usize = 64;
/// How often the master is looked up again while attempts are in flight and none completes. A
/// frozen leader causes no error before the request timeout, and may be replaced much sooner.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Flow control counts a wave as one request. So a wave is pipelined only while fewer requests
/// than this are in flight, and only after a response that took less than this time.
const PIPELINE_BELOW_REQUESTS: usize = 128;
const PIPELINE_BELOW_LATENCY: RequestTimeout = RequestTimeout::from_millis(100);

pub(super) struct BrokerWorker<S> {
    pub(super) context: Arc<BrokerContext<S>>,
    pub(super) index: BrokerIndex,
    pub(super) budget: BudgetShare,
    pub(super) batch_support: BatchSupport,
    pub(super) without_acl: BrokersWithoutAcl,
    pub(super) events: UnboundedSender<DispatchEvent>,
}

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type LoadTask = Task<Result<LoadedJobs, SendOutcome>>;

/// Jobs that have not been read from disk yet.
#[derive(Default)]
struct JobQueues {
    pipelined: VecDeque<SendJob>,
    /// Sent one at a time on dedicated connections, without blocking the pipeline.
    suspects: VecDeque<SendJob>,
}

impl JobQueues {
    fn extend(&mut self, started: Vec<SendJob>) {
        for job in started {
            let queue = if job.isolated { &mut self.suspects } else { &mut self.pipelined };
            queue.push_back(job);
        }
    }
}

struct LoadedJobs {
    client: Client,
    config: Arc<BrokerConfig>,
    held: Vec<(Due, Result<Held, ReadError>)>,
    checked: CheckResults,
}

impl<S: Source> BrokerWorker<S> {
    /// Runs until the dispatcher drops the sender of `jobs`.
    pub(super) async fn run(
        mut self,
        mut jobs: UnboundedReceiver<Vec<SendJob>>,
    ) -> Result<(), DispatchError> {
        let mut stopping = self.context.stopping.clone();
        let mut waiting = JobQueues::default();
        let mut loading = Vec::new();
        let mut load: Option<LoadTask> = None;
        let mut isolated: Option<Task<Result<IsolatedResult, DispatchError>>> = None;
        // `FuturesUnordered` wakes its task needlessly after polling all of its futures. A future
        // that stays pending prevents this.
        let mut requests = FuturesUnordered::from_iter([Either::Left(pending())]);
        let mut stall_check = interval(STALL_CHECK_INTERVAL);
        stall_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut progressed = true;
        loop {
            if load.is_none() {
                loading = self.next_jobs(&mut waiting.pipelined);
                load = (!loading.is_empty()).then(|| self.load(&loading));
            }
            if isolated.is_none() {
                isolated = self.next_isolated(&mut waiting.suspects);
            }
            let in_flight = load.is_some() || isolated.is_some() || requests.len() > 1;
            tokio::select! {
                _ = stall_check.tick(), if in_flight => {
                    if !std::mem::take(&mut progressed) {
                        self.context.cluster.request_refresh();
                    }
                }
                started = jobs.recv() => match started {
                    Some(started) => waiting.extend(started),
                    None => return Ok(()),
                },
                Some(loaded) = OptionFuture::from(load.as_mut()) => {
                    load = None;
                    if let Err(outcome) = &loaded {
                        // Fail the queued jobs too, so that they cannot overtake these.
                        self.notify_all(&mut waiting.pipelined, outcome);
                    }
                    let waves = self.build_waves(std::mem::take(&mut loading), loaded)?;
                    let sending = waves.into_iter().map(|wave| Either::Right(self.send_next(wave)));
                    requests.extend(sending);
                }
                Some(result) = requests.next() => {
                    progressed = true;
                    let rest = self.on_request_done(result, requests.len()).into_iter();
                    requests.extend(rest.map(|wave| Either::Right(self.send_next(wave))));
                }
                Some(isolated_result) = OptionFuture::from(isolated.as_mut()) => {
                    isolated = None;
                    let IsolatedResult { job, outcome, batch_rejected_by } = isolated_result?;
                    self.record_batch_rejection(batch_rejected_by);
                    if let SendOutcome::Unreachable { .. } = &outcome {
                        self.notify_all(&mut waiting.suspects, &outcome);
                    }
                    self.report(job, outcome);
                }
                () = stopping.reached(Stage::Draining), if load.is_some() => {
                    load = None;
                    for job in std::mem::take(&mut loading) {
                        self.report(job, SendOutcome::NotStarted);
                    }
                }
            }
            while let Ok(started) = jobs.try_recv() {
                waiting.extend(started);
            }
        }
    }

    /// Dequeues the next jobs to read, within the memory budget.
    fn next_jobs(&mut self, queued: &mut VecDeque<SendJob>) -> Vec<SendJob> {
        if self.context.stopping.stage() >= Stage::Draining {
            self.notify_all(queued, &SendOutcome::NotStarted);
        }
        let mut jobs: Vec<SendJob> = Vec::new();
        let same_wave = |jobs: &[SendJob], queued: &VecDeque<SendJob>| {
            jobs.last().zip(queued.front()).is_some_and(same_wave)
        };
        while (jobs.len() < READ_CHUNK_MESSAGES || same_wave(&jobs, queued))
            && let Some(job) = queued.pop_front_if(|job| self.budget.try_reserve(job.bytes()))
        {
            jobs.push(job);
        }
        // If the budget split a wave, return the remainder so that it is not sent concurrently.
        while same_wave(&jobs, queued)
            && let Some(job) = queued.pop_front()
        {
            self.notify(job, SendOutcome::NotStarted);
        }
        jobs
    }

    /// Prepares the isolated send of the next suspect.
    fn next_isolated(
        &mut self,
        suspects: &mut VecDeque<SendJob>,
    ) -> Option<Task<Result<IsolatedResult, DispatchError>>> {
        if self.context.stopping.stage() >= Stage::Draining {
            self.notify_all(suspects, &SendOutcome::NotStarted);
        }
        let job = suspects.pop_front_if(|job| self.budget.try_reserve(job.bytes()))?;
        let target = self.batch_support.current(self.context.clock.monotonic());
        Some(Box::pin(Arc::clone(&self.context).send_isolated(job, target)))
    }

    /// Connects to the current master, and reads the bodies only if that succeeds.
    fn load(&self, jobs: &[SendJob]) -> LoadTask {
        let dues = jobs.iter().map(|job| job.attempt.due).collect();
        let permits: Vec<_> = jobs.iter().map(|job| Some(job.permit.as_ref()?.permit())).collect();
        let context = Arc::clone(&self.context);
        Box::pin(async move {
            let BrokerContext { broker, source, cluster, pool, clock, checks, .. } = &*context;
            let master = MasterWatch::lookup(cluster, broker)?;
            let client = master.prepare(pool.client(&master.address)).await?;
            let config = master.identify(&client).await?;
            master.prepare(clock.read_once(&client, &config)).await?;
            let held = source.read(dues).await;
            if client.release().is_none()
                && held.iter().flat_map(|it| &it.1).any(depends_on_version)
            {
                master.prepare(ping(&client)).await?;
            }
            if master.is_replaced() {
                return Err(master.replaced_outcome());
            }
            // Check expiry last. If a later step failed, the retry would save the expired messages
            // again.
            let checked = CheckResults::of(checks, &held, &permits, &**clock).await;
            Ok(LoadedJobs { client, config, held, checked })
        })
    }

    /// Groups loaded messages into waves. Jobs that cannot be sent are reported immediately.
    fn build_waves(
        &mut self,
        jobs: Vec<SendJob>,
        loaded: Result<LoadedJobs, SendOutcome>,
    ) -> Result<Vec<SendWave>, DispatchError> {
        let LoadedJobs { client, config, held, mut checked } = match loaded {
            Ok(loaded) => loaded,
            Err(outcome) => {
                for job in jobs {
                    self.report(job, outcome.clone());
                }
                return Ok(Vec::new());
            }
        };
        if held.len() != jobs.len() {
            return Err(DispatchError::StoreGone);
        }
        let target = self.batch_target(&config);
        let lacks_acl = target.as_ref().is_some_and(|target| self.lacks_acl(target));
        let mut waves: Vec<Vec<(SendJob, Command)>> = Vec::with_capacity(jobs.len());
        for (mut job, (due, held)) in jobs.into_iter().zip(held) {
            assert_eq!(job.attempt.due, due, "read results must be in request order");
            let prepared = checked
                .apply(&mut job)
                .and_then(|()| prepare_send(&held, &mut job, client.release()));
            let mut send = match prepared {
                Ok(send) => send,
                Err(outcome) => {
                    self.report(job, outcome);
                    continue;
                }
            };
            if lacks_acl {
                unsign(&mut send, &mut job.credentials);
            }
            let last = waves
                .last_mut()
                .filter(|wave| wave.last().is_some_and(|(last, _)| same_wave((last, &job))));
            match last {
                Some(wave) => wave.push((job, send)),
                None => waves.push(vec![(job, send)]),
            }
        }
        let wave = |messages| SendWave::new(messages, client.clone(), target.clone());
        Ok(waves.into_iter().map(wave).collect())
    }

    /// Describes the connected broker, if it supports batches.
    fn batch_target(&mut self, config: &BrokerConfig) -> Option<Arc<BatchTarget>> {
        let address = self.context.cluster.master(&self.context.broker)?;
        let name = || Some(self.context.cluster.broker_at(&address)?.cluster);
        self.batch_support.update(config, name, self.context.clock.monotonic())
    }

    fn lacks_acl(&self, target: &BatchTarget) -> bool {
        let is_this = |(cluster, name): &(String, String)| {
            *cluster == target.cluster && *name == self.context.broker
        };
        self.without_acl.borrow().iter().any(is_this)
    }

    fn record_batch_rejection(&mut self, rejected_by: Option<Arc<BatchTarget>>) {
        if let Some(target) = rejected_by {
            self.batch_support.on_batch_rejected(&target, self.context.clock.monotonic());
        }
    }

    /// Sends the next request of a wave.
    fn send_next(&self, wave: SendWave) -> impl Future<Output = RequestResult> + use<S> {
        let context = &self.context;
        wave.send_next(context.clock.clone(), context.retries.clone(), context.writes.clone())
    }

    /// Reports the finished jobs. Returns the rest of their wave, in parts that run concurrently.
    fn on_request_done(&mut self, result: RequestResult, in_flight: usize) -> Vec<SendWave> {
        let RequestResult { jobs, outcome, rest, batch_rejected_by, batch_accepted } = result;
        self.record_batch_rejection(batch_rejected_by);
        if batch_accepted {
            self.batch_support.on_batch_accepted();
        }
        let can_continue =
            outcome.lane_can_continue() && self.context.stopping.stage() < Stage::Draining;
        jobs.into_iter().for_each(|job| self.report(job, outcome.clone()));
        if !can_continue || rest.is_done() {
            rest.into_jobs().for_each(|job| self.report(job, SendOutcome::NotStarted));
            return Vec::new();
        }
        let has_capacity = in_flight < PIPELINE_BELOW_REQUESTS
            && matches!(outcome, SendOutcome::Judged { latency, .. } if latency < PIPELINE_BELOW_LATENCY.get());
        if has_capacity && rest.may_pipeline(self.context.clock.wall_ms()) {
            return rest.split().collect();
        }
        vec![rest]
    }

    /// Releases the job's reserved memory and reports its outcome.
    fn report(&mut self, job: SendJob, outcome: SendOutcome) {
        self.budget.release(job.bytes());
        self.notify(job, outcome);
    }

    fn notify_all(&self, jobs: &mut VecDeque<SendJob>, outcome: &SendOutcome) {
        for job in jobs.drain(..) {
            self.notify(job, outcome.clone());
        }
    }

    fn notify(&self, job: SendJob, outcome: SendOutcome) {
        let broker = self.index;
        // The dispatcher is only dropped at shutdown.
        drop(self.events.send(DispatchEvent::AttemptDone { broker, job, outcome }));
    }
}

/// Whether two adjacent jobs were started together.
fn same_wave((next, last): (&SendJob, &SendJob)) -> bool {
    next.attempt.together && last.attempt.together && next.attempt.due.lane == last.attempt.due.lane
}
