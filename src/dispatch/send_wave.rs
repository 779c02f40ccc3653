//! Sends a wave: the messages that a lane started together. Its requests are sent sequentially to
//! preserve their order. Messages are combined during a burst, or once the wave turns out slow.
//!
//! A late wave may have many short batches, as when half of the bodies are compressed. They are
//! merged for a broker with several send threads, and pipelined for a broker with one.
//!
//! A rejected batch is split and retried immediately, without counting as a rejection of its
//! messages. Driven by [`super::broker_worker`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::batch_support::BatchTarget;
use super::batching::{Combine, SendGroup, pack, share_a_key};
use super::classify::{Judgement, judge, judge_batch, judge_batch_of_one};
use super::forward::forbid_topic_creation;
use super::lane::PIPELINE_AFTER_MS;
use super::send_attempt::{Classifier, SendJob, SendOutcome, deliver};
use crate::clock::{Clock, EpochMs};
use crate::metrics::{ByWhy, Why};
use crate::remoting::command::Command;
use crate::upstream::client::Client;
use crate::upstream::identity::broker_stores::may_have_new_store;
use crate::upstream::probe::write_status::WriteStatus;

/// A message below this size is never too large for a single-message batch.
const SAFE_BATCH_BYTES: usize = 64 << 10;
/// A wave combines its messages if this many requests remain after [`SLOW_WAVE`].
const SLOW_WAVE_REQUESTS: usize = 16;
const SLOW_WAVE: Duration = Duration::from_millis(50);

pub(super) struct SendWave {
    client: Client,
    /// Set if the broker supports batches.
    target: Option<Arc<BatchTarget>>,
    groups: VecDeque<SendGroup>,
    /// How the groups were packed. `None` once a rejected batch was split.
    combine: Option<Combine>,
    started: Instant,
    /// The groups were regrouped, and may be stored in any order.
    is_unordered: bool,
}

/// The result of one request in a wave.
pub(super) struct RequestResult {
    pub(super) jobs: Vec<SendJob>,
    pub(super) outcome: SendOutcome,
    /// The unsent remainder of the wave.
    pub(super) rest: SendWave,
    /// Set if the broker accepted a plain send after rejecting the same message in a batch.
    pub(super) batch_rejected_by: Option<Arc<BatchTarget>>,
    pub(super) batch_accepted: bool,
}

impl SendWave {
    /// `messages` pairs each job with its single send request.
    pub(super) fn new(
        messages: Vec<(SendJob, Command)>,
        client: Client,
        target: Option<Arc<BatchTarget>>,
    ) -> Self {
        let in_burst = messages.iter().any(|(job, _)| job.attempt.in_burst);
        let combine = if in_burst { Combine::AnyBornTime } else { Combine::SameBornTime };
        let mut groups = pack(messages, target.as_deref(), combine);
        let can_share = Some(groups.iter().any(SendGroup::is_batch));
        for job in groups.iter_mut().flat_map(|group| &mut group.jobs) {
            job.can_share = can_share;
        }
        Self {
            client,
            target,
            groups,
            combine: Some(combine),
            started: Instant::now(),
            is_unordered: false,
        }
    }

    fn combine_if_slow(&mut self, wall_ms: EpochMs) {
        let combine = match self.combine {
            None | Some(Combine::AnyPosition) => return,
            _ if self.groups.len() < SLOW_WAVE_REQUESTS => return,
            _ if self.is_late(wall_ms) && self.send_threads() > Some(1) => Combine::AnyPosition,
            Some(Combine::SameBornTime) if self.started.elapsed() >= SLOW_WAVE => {
                Combine::AnyBornTime
            }
            Some(_) => return,
        };
        let rest = std::mem::take(&mut self.groups);
        let messages = rest.into_iter().flat_map(SendGroup::into_messages);
        self.groups = pack(messages, self.target.as_deref(), combine);
        self.combine = Some(combine);
        self.is_unordered = combine == Combine::AnyPosition && !share_a_key(&self.groups);
    }

    fn is_late(&self, wall_ms: EpochMs) -> bool {
        let next = self.groups.front().and_then(|group| group.jobs.first());
        next.is_some_and(|job| job.attempt.due.due_ms.saturating_add(PIPELINE_AFTER_MS) <= wall_ms)
    }

    fn send_threads(&self) -> Option<usize> {
        self.target.as_ref()?.send_threads
    }

    /// Whether the remaining requests need not wait for each other.
    pub(super) fn may_pipeline(&self, wall_ms: EpochMs) -> bool {
        let is_allowed = match self.combine {
            Some(Combine::AnyBornTime) => self.send_threads() == Some(1),
            Some(Combine::AnyPosition) => self.is_unordered,
            Some(Combine::SameBornTime) | None => false,
        };
        is_allowed && self.groups.len() >= SLOW_WAVE_REQUESTS && self.is_late(wall_ms)
    }

    /// Returns one wave for each remaining request.
    pub(super) fn split(self) -> impl Iterator<Item = Self> {
        let Self { client, target, groups, combine, started, is_unordered } = self;
        groups.into_iter().map(move |group| Self {
            client: client.clone(),
            target: target.clone(),
            groups: [group].into(),
            combine,
            started,
            is_unordered,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.groups.is_empty()
    }

    /// Abandons the wave and returns its unsent jobs.
    pub(super) fn into_jobs(self) -> impl Iterator<Item = SendJob> {
        self.groups.into_iter().flat_map(|group| group.jobs)
    }

    /// Sends the next request, which is enqueued on the first poll.
    pub(super) async fn send_next(
        mut self,
        clock: Arc<dyn Clock>,
        retries: ByWhy,
        writes: Arc<WriteStatus>,
    ) -> RequestResult {
        let mut jobs = Vec::new();
        let mut outcome = SendOutcome::NotStarted;
        let mut batch_rejected_by = None;
        let mut batch_accepted = false;
        self.combine_if_slow(clock.wall_ms());
        while let Some(mut group) = self.groups.pop_front() {
            outcome = self.send(&mut group, &*clock, &writes).await;
            if outcome.is_denied() && group.use_fallback() {
                outcome = self.send(&mut group, &*clock, &writes).await;
            }
            if outcome.is_topic_missing()
                && let [job] = &mut group.jobs[..]
                && !job.may_create_topic
                && Box::pin(may_have_new_store(&self.client, job.topic_seen_ms)).await
            {
                // The topic was lost with the broker's store, not deleted.
                job.may_create_topic = true;
                outcome = self.send(&mut group, &*clock, &writes).await;
            }
            if let SendOutcome::Judged { judgement: Judgement::Apart, .. } = outcome {
                self.combine = None;
                let split_count = group.jobs.len() as u64;
                retries.get_or_create(&Why { why: "batch" }).inc_by(split_count);
                let later = std::mem::take(&mut self.groups);
                self.groups = group.split_rejected().into_iter().chain(later).collect();
                continue;
            }
            let stored =
                matches!(outcome, SendOutcome::Judged { judgement: Judgement::Stored { .. }, .. });
            batch_accepted = stored && group.is_batch();
            let accepts_batches =
                self.target.as_ref().is_some_and(|target| target.has_accepted_batch);
            let may_be_too_large =
                accepts_batches && group.jobs.iter().any(|job| job.bytes() >= SAFE_BATCH_BYTES);
            if stored && group.is_batch_fallback && !may_be_too_large {
                batch_rejected_by = self.target.take();
                let rest = std::mem::take(&mut self.groups);
                self.groups = rest.into_iter().flat_map(SendGroup::into_plain).collect();
            }
            jobs = group.jobs;
            break;
        }
        RequestResult { jobs, outcome, rest: self, batch_rejected_by, batch_accepted }
    }

    async fn send(
        &self,
        group: &mut SendGroup,
        clock: &dyn Clock,
        writes: &WriteStatus,
    ) -> SendOutcome {
        let judge: Classifier = match (group.is_batch(), group.jobs.len()) {
            (false, _) => judge,
            (true, 1) => judge_batch_of_one,
            (true, _) => judge_batch,
        };
        let mut request = group.request(self.target.as_deref());
        if let Some(request) = &mut request
            && group.jobs.iter().all(|job| !job.may_create_topic)
        {
            forbid_topic_creation(&mut request.header);
        }
        match request.map(|request| self.client.sign(request, group.grant())) {
            Some(request) => {
                deliver(&self.client, &mut group.jobs, request, judge, clock, writes).await
            }
            None => SendOutcome::Judged {
                judgement: Judgement::Apart,
                sent_at: Duration::ZERO,
                latency: Duration::ZERO,
            },
        }
    }
}
