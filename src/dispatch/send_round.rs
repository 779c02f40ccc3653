//! Sends a round: the messages that a lane started together. They are packed into as few requests
//! as possible, which are sent sequentially to preserve their order.
//!
//! A rejected batch is split and retried immediately, without counting as a rejection of its
//! messages. Driven by [`super::broker_worker`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::batch_support::Taker;
use super::batching::{Parcel, pack};
use super::classify::{Judgement, judge, judge_batch, judge_batch_of_one};
use super::send_attempt::{Fate, Job, Judge, deliver};
use crate::clock::Clock;
use crate::metrics::{ByWhy, Why};
use crate::remoting::command::Command;
use crate::upstream::client::Client;

/// A message below this size is never too large for a single-message batch.
const SMALL: usize = 64 << 10;

pub(super) struct Turn {
    client: Client,
    /// Set if the broker supports batches.
    taker: Option<Arc<Taker>>,
    parcels: VecDeque<Parcel>,
}

/// The result of one request in a round.
pub(super) struct Carried {
    pub(super) jobs: Vec<Job>,
    pub(super) fate: Fate,
    /// The unsent remainder of the round.
    pub(super) rest: Turn,
    /// Set if the broker accepted a plain send after rejecting the same message in a batch.
    pub(super) refuses: Option<Arc<Taker>>,
    pub(super) takes: bool,
}

impl Turn {
    /// `messages` pairs each job with its single send request.
    pub(super) fn new(
        messages: Vec<(Job, Command)>,
        client: Client,
        taker: Option<Arc<Taker>>,
    ) -> Self {
        let mut parcels = pack(messages, taker.as_deref());
        let shares = Some(parcels.iter().any(Parcel::shares));
        for job in parcels.iter_mut().flat_map(|parcel| &mut parcel.jobs) {
            job.shares = shares;
        }
        Self { client, taker, parcels }
    }

    pub(super) fn is_over(&self) -> bool {
        self.parcels.is_empty()
    }

    /// Abandons the round and returns its unsent jobs.
    pub(super) fn into_jobs(self) -> impl Iterator<Item = Job> {
        self.parcels.into_iter().flat_map(|parcel| parcel.jobs)
    }

    /// Sends the next request, which is enqueued on the first poll.
    pub(super) async fn carry(mut self, clock: Arc<dyn Clock>, retries: ByWhy) -> Carried {
        let mut jobs = Vec::new();
        let mut fate = Fate::NotStarted;
        let mut refuses = None;
        let mut takes = false;
        while let Some(mut parcel) = self.parcels.pop_front() {
            fate = self.send(&parcel, &*clock).await;
            if fate.is_denied() && parcel.use_fallback() {
                fate = self.send(&parcel, &*clock).await;
            }
            parcel.jobs.iter_mut().for_each(|job| job.open |= fate.leaves_open());
            if let Fate::Judged { place: Some((queue, first)), .. } = fate {
                for (job, offset) in parcel.jobs.iter_mut().zip(first..) {
                    job.stored_at = Some((queue, offset));
                }
            }
            if let Fate::Judged { judgement: Judgement::Apart, .. } = fate {
                let broken_up = parcel.jobs.len() as u64;
                retries.get_or_create(&Why { why: "batch" }).inc_by(broken_up);
                let behind = std::mem::take(&mut self.parcels);
                self.parcels = parcel.apart().chain(behind).collect();
                continue;
            }
            let stored = matches!(fate, Fate::Judged { judgement: Judgement::Stored { .. }, .. });
            takes = stored && parcel.is_batch();
            let proven = self.taker.as_ref().is_some_and(|taker| taker.proven);
            let may_be_too_large = proven && parcel.jobs.iter().any(|job| job.bytes() >= SMALL);
            if stored && parcel.was_refused && !may_be_too_large {
                refuses = self.taker.take();
                let rest = std::mem::take(&mut self.parcels);
                self.parcels = rest.into_iter().flat_map(Parcel::plain).collect();
            }
            jobs = parcel.jobs;
            break;
        }
        Carried { jobs, fate, rest: self, refuses, takes }
    }

    async fn send(&self, parcel: &Parcel, clock: &dyn Clock) -> Fate {
        let judge: Judge = match (parcel.is_batch(), parcel.jobs.len()) {
            (false, _) => judge,
            (true, 1) => judge_batch_of_one,
            (true, _) => judge_batch,
        };
        let request = parcel.request(self.taker.as_deref());
        match request.map(|request| self.client.signed(request, parcel.grant())) {
            Some(request) => deliver(&self.client, &parcel.jobs, request, judge, clock).await,
            None => {
                let (left, took) = (Duration::ZERO, Duration::ZERO);
                Fate::Judged { judgement: Judgement::Apart, open: false, left, took, place: None }
            }
        }
    }
}
