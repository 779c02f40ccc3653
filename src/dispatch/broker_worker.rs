//! The per-broker task that connects, reads bodies, sends requests and reports the outcomes.
//!
//! All I/O for a broker happens here, so a slow broker delays no other. Jobs are read in chunks and
//! sent in arrival order. Jobs that a lane started together form a round. If a round needs several
//! requests, each waits for the previous response. Poison message suspects are sent separately.
//! [`super::dispatcher`] decides what happens after an attempt.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::{MissedTickBehavior, interval};

use super::batch_support::{Acquaintance, Taker};
use super::body_budget::Share;
use super::event::{DispatchError, Event};
use super::isolated_send::{Alone, Tried, greet};
use super::master_watch::Master;
use super::send_attempt::{Fate, Job, heeds_release, member};
use super::send_round::{Carried, Turn};
use super::source::Source;
use crate::clock::Clock;
use crate::metrics::ByWhy;
use crate::remoting::command::Command;
use crate::shutdown::{Stage, Stopping};
use crate::store::{Due, Held, ReadError};
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::pool::Pool;

/// Messages per disk read. Kept small because the first message waits for the whole read.
const READ: usize = 64;
/// How often the master is looked up again while attempts are in flight and none completes. A
/// frozen leader causes no error before the request timeout, and may be replaced much sooner.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Courier<S> {
    pub(super) broker: String,
    pub(super) index: usize,
    pub(super) source: S,
    pub(super) cluster: Cluster,
    pub(super) pool: Pool,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) retries: ByWhy,
    pub(super) share: Share,
    pub(super) acquaintance: Acquaintance,
    pub(super) stopping: Stopping,
    pub(super) events: UnboundedSender<Event>,
}

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Load = Task<Result<Loaded, Fate>>;

/// Jobs that have not been read from disk yet.
#[derive(Default)]
struct Waiting {
    pipelined: VecDeque<Job>,
    /// Sent one at a time on dedicated connections, without blocking the pipeline.
    suspects: VecDeque<Job>,
}

impl Waiting {
    fn extend(&mut self, started: Vec<Job>) {
        for job in started {
            let queue = if job.alone { &mut self.suspects } else { &mut self.pipelined };
            queue.push_back(job);
        }
    }
}

struct Loaded {
    client: Client,
    held: Vec<(Due, Result<Held, ReadError>)>,
}

impl<S: Source> Courier<S> {
    /// Runs until the dispatcher drops the sender of `jobs`.
    pub(super) async fn run(
        mut self,
        mut jobs: UnboundedReceiver<Vec<Job>>,
    ) -> Result<(), DispatchError> {
        let mut stopping = self.stopping.clone();
        let mut waiting = Waiting::default();
        let mut loading = Vec::new();
        let mut load: Option<Load> = None;
        let mut alone: Option<Task<Result<Tried, DispatchError>>> = None;
        // `FuturesUnordered` wakes its task needlessly after polling all of its futures. A future
        // that stays pending prevents this.
        let mut under_way = FuturesUnordered::from_iter([Either::Left(pending())]);
        let mut stall_check = interval(STALL_CHECK_INTERVAL);
        stall_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut progressed = true;
        loop {
            if load.is_none() {
                loading = self.next_jobs(&mut waiting.pipelined);
                load = (!loading.is_empty()).then(|| self.load(&loading));
            }
            if alone.is_none() {
                alone = self.next_alone(&mut waiting.suspects);
            }
            let in_flight = load.is_some() || alone.is_some() || under_way.len() > 1;
            tokio::select! {
                _ = stall_check.tick(), if in_flight => {
                    if !std::mem::take(&mut progressed) {
                        self.cluster.request_refresh();
                    }
                }
                started = jobs.recv() => match started {
                    Some(started) => waiting.extend(started),
                    None => return Ok(()),
                },
                loaded = ready(&mut load), if load.is_some() => {
                    load = None;
                    if let Err(fate) = &loaded {
                        // Fail the queued jobs too, so that they cannot overtake these.
                        self.tell_all(&mut waiting.pipelined, fate);
                    }
                    let turns = self.turns(std::mem::take(&mut loading), loaded)?;
                    let begun = turns.into_iter().map(|turn| Either::Right(self.carry(turn)));
                    under_way.extend(begun);
                }
                Some(carried) = under_way.next() => {
                    progressed = true;
                    let rest = self.carried(carried);
                    under_way.extend(rest.map(|turn| Either::Right(self.carry(turn))));
                }
                tried = ready(&mut alone), if alone.is_some() => {
                    alone = None;
                    let Tried { job, fate, refuses } = tried?;
                    self.learn(refuses);
                    if let Fate::Unreachable { .. } = &fate {
                        self.tell_all(&mut waiting.suspects, &fate);
                    }
                    self.report(job, fate);
                }
                () = stopping.reached(Stage::Draining), if load.is_some() => {
                    load = None;
                    for job in std::mem::take(&mut loading) {
                        self.report(job, Fate::NotStarted);
                    }
                }
            }
            while let Ok(started) = jobs.try_recv() {
                waiting.extend(started);
            }
        }
    }

    /// Dequeues the next jobs to read, within the memory budget.
    fn next_jobs(&mut self, queued: &mut VecDeque<Job>) -> Vec<Job> {
        if self.stopping.stage() >= Stage::Draining {
            self.tell_all(queued, &Fate::NotStarted);
        }
        let mut jobs: Vec<Job> = Vec::new();
        let same_turn = |jobs: &[Job], queued: &VecDeque<Job>| {
            jobs.last().zip(queued.front()).is_some_and(same_turn)
        };
        while (jobs.len() < READ || same_turn(&jobs, queued))
            && let Some(job) = self.next_within_budget(queued)
        {
            jobs.push(job);
        }
        // If the budget split a round, return the remainder so that it is not sent concurrently.
        while same_turn(&jobs, queued)
            && let Some(job) = queued.pop_front()
        {
            self.tell(job, Fate::NotStarted);
        }
        jobs
    }

    /// Prepares the isolated send of the next suspect.
    fn next_alone(
        &mut self,
        suspects: &mut VecDeque<Job>,
    ) -> Option<Task<Result<Tried, DispatchError>>> {
        if self.stopping.stage() >= Stage::Draining {
            self.tell_all(suspects, &Fate::NotStarted);
        }
        let job = self.next_within_budget(suspects)?;
        let alone = Alone {
            source: self.source.clone(),
            pool: self.pool.clone(),
            master: Master::lookup(&self.cluster, &self.broker),
            taker: self.acquaintance.last(self.clock.monotonic()),
            clock: Arc::clone(&self.clock),
            retries: self.retries.clone(),
            stopping: self.stopping.clone(),
        };
        Some(Box::pin(alone.run(job)))
    }

    /// Dequeues the first job if its memory can be reserved.
    fn next_within_budget(&mut self, queued: &mut VecDeque<Job>) -> Option<Job> {
        let bytes = queued.front()?.bytes();
        if self.share.take(bytes) { queued.pop_front() } else { None }
    }

    /// Connects to the current master, and reads the bodies only if that succeeds.
    fn load(&self, jobs: &[Job]) -> Load {
        let dues = jobs.iter().map(|job| job.tried.due).collect();
        let (source, pool) = (self.source.clone(), self.pool.clone());
        let master = Master::lookup(&self.cluster, &self.broker);
        let release_matters = self.acquaintance.is_wanted();
        Box::pin(async move {
            let master = master?;
            let client = master.prepare(pool.client(&master.address)).await?;
            if release_matters && client.release().is_none() {
                master.prepare(greet(&client)).await?;
            }
            let held = source.read(dues).await;
            if client.release().is_none() && held.iter().any(|(_, held)| heeds_release(held)) {
                master.prepare(greet(&client)).await?;
            }
            if master.is_replaced() {
                return Err(master.replaced_outcome());
            }
            Ok(Loaded { client, held })
        })
    }

    /// Groups loaded messages into rounds. Jobs that cannot be sent are reported immediately.
    fn turns(
        &mut self,
        jobs: Vec<Job>,
        loaded: Result<Loaded, Fate>,
    ) -> Result<Vec<Turn>, DispatchError> {
        let Loaded { client, held } = match loaded {
            Ok(loaded) => loaded,
            Err(fate) => {
                for job in jobs {
                    self.report(job, fate.clone());
                }
                return Ok(Vec::new());
            }
        };
        if held.len() != jobs.len() {
            return Err(DispatchError::StoreGone);
        }
        let mut turns: Vec<Vec<(Job, Command)>> = Vec::with_capacity(jobs.len());
        for (mut job, (due, held)) in jobs.into_iter().zip(held) {
            debug_assert_eq!(job.tried.due, due, "read results must be in request order");
            let send = match member(&held, &mut job, client.release()) {
                Ok(send) => send,
                Err(fate) => {
                    self.report(job, fate);
                    continue;
                }
            };
            let last = turns
                .last_mut()
                .filter(|turn| turn.last().is_some_and(|(last, _)| same_turn((last, &job))));
            match last {
                Some(turn) => turn.push((job, send)),
                None => turns.push(vec![(job, send)]),
            }
        }
        let taker = self.taker(&client);
        let turn = |messages| Turn::new(messages, client.clone(), taker.clone());
        Ok(turns.into_iter().map(turn).collect())
    }

    /// Describes the connected broker, if it supports batches.
    fn taker(&mut self, client: &Client) -> Option<Arc<Taker>> {
        let (cluster, address) = (&self.cluster, self.cluster.master(&self.broker)?);
        let name = || Some(cluster.broker_at(&address)?.cluster);
        self.acquaintance.taker(client.release(), name, self.clock.monotonic())
    }

    fn learn(&mut self, refuses: Option<Arc<Taker>>) {
        if let Some(taker) = refuses {
            self.acquaintance.refused_a_batch(&taker, self.clock.monotonic());
        }
    }

    /// Sends the next request of a round.
    fn carry(&self, turn: Turn) -> impl Future<Output = Carried> + use<S> {
        turn.carry(Arc::clone(&self.clock), self.retries.clone())
    }

    /// Reports the finished jobs. Returns the round if it has more to send.
    fn carried(&mut self, carried: Carried) -> Option<Turn> {
        let Carried { jobs, fate, rest, refuses, takes } = carried;
        self.learn(refuses);
        if takes {
            self.acquaintance.took_a_batch();
        }
        let goes_on = fate.lets_others_go() && self.stopping.stage() < Stage::Draining;
        jobs.into_iter().for_each(|job| self.report(job, fate.clone()));
        if goes_on {
            return (!rest.is_over()).then_some(rest);
        }
        rest.into_jobs().for_each(|job| self.report(job, Fate::NotStarted));
        None
    }

    /// Releases the job's reserved memory and reports its outcome.
    fn report(&mut self, job: Job, fate: Fate) {
        self.share.give_back(job.bytes());
        self.tell(job, fate);
    }

    fn tell_all(&self, jobs: &mut VecDeque<Job>, fate: &Fate) {
        for job in jobs.drain(..) {
            self.tell(job, fate.clone());
        }
    }

    fn tell(&self, job: Job, fate: Fate) {
        let broker = self.index;
        // The dispatcher is only dropped at shutdown.
        drop(self.events.send(Event::Tried { broker, job, fate }));
    }
}

/// Whether two adjacent jobs were started together.
fn same_turn((next, last): (&Job, &Job)) -> bool {
    next.tried.together && last.tried.together && next.tried.due.lane == last.tried.due.lane
}

async fn ready<T>(task: &mut Option<Task<T>>) -> T {
    match task {
        Some(task) => task.await,
        None => pending().await,
    }
}
