//! Applies an operation to messages and derives their state.
//!
//! The store only reports whether a record was pending. If it was not, the possible causes are
//! checked in lifecycle order: another request has withdrawn the message, the history has its
//! completion, or it has a newer record.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use tokio::task::{unconstrained, yield_now};
use tokio::time::{Instant, sleep, timeout_at};

use super::timer::{State, Timer};
use super::{BULK_TIMEOUT, MAX_BULK_RECORDS, TimerService};
use crate::clock::EpochMs;
use crate::store::{ChangeError, Changed, Found, LookupError, WantedEnds};

const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How many operations are started before yielding to other tasks.
const CHUNK: usize = 500;
/// A lookup waits this long for the store's threads, plus a millisecond per message.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const TIMED_OUT: &str = "a delivery is in flight, or the disk is busy";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Inspect,
    Cancel,
    Reschedule(EpochMs),
}

impl TimerService {
    /// Finds out the state of every timer that has a record and no history.
    pub(crate) async fn inspect(&self, timers: &mut [Timer]) {
        self.apply(timers, Operation::Inspect, Instant::now() + BULK_TIMEOUT).await;
    }

    /// Applies the operation to every timer that may be held, and sets its state.
    pub(crate) async fn apply(
        &self,
        timers: &mut [Timer],
        operation: Operation,
        deadline: Instant,
    ) {
        let mut open: Vec<_> = timers.iter_mut().filter(|it| it.state.may_be_held()).collect();
        while !open.is_empty() {
            self.attempt(&mut open, operation, deadline).await;
            let mut gone: Vec<_> =
                open.iter_mut().filter(|it| it.state == State::Ended).map(|it| &mut **it).collect();
            if let Err(err) = before(deadline, self.explain(&mut gone)).await {
                gone.into_iter()
                    .filter(|it| it.state == State::Ended)
                    .for_each(|it| it.state = State::Unknown(err.to_string()));
            }
            open.retain(|it| it.state == State::Changing);
            if open.is_empty()
                || operation == Operation::Inspect
                || Instant::now() + RETRY_INTERVAL >= deadline
            {
                break;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The state of a message that no operation may touch at the moment.
    pub(crate) fn blocked_state(&self, timer: &Timer) -> Option<State> {
        match &*self.doubt.load() {
            Some(doubt) if doubt.ids.contains(&timer.local_id) => {
                Some(State::InDoubt(doubt.target.clone()))
            }
            _ => self.store.is_withdrawn(timer.local_id).then_some(State::Changing),
        }
    }

    /// Runs the operation once. Sets [`State::Ended`] if the record was not pending.
    async fn attempt(
        &self,
        timers: &mut [&mut Timer],
        operation: Operation,
        mut deadline: Instant,
    ) {
        if operation == Operation::Inspect {
            deadline = Instant::now() + PROBE_TIMEOUT + Duration::from_millis(timers.len() as u64);
        }
        let mut started = Vec::with_capacity(timers.len());
        for timer in timers {
            if let Some(state) = self.blocked_state(timer) {
                timer.state = state;
            } else if let Some(record) = &timer.record {
                let result = self.start(record, operation);
                started.push(async move {
                    timer.state = match timeout_at(deadline, result).await {
                        Ok(Ok(State::Ended)) => self.blocked_state(timer).unwrap_or(State::Ended),
                        Ok(Ok(state)) => state,
                        Ok(Err(err)) => State::Unknown(err.to_string()),
                        Err(_) => State::Unknown(TIMED_OUT.to_owned()),
                    };
                });
                if started.len().is_multiple_of(CHUNK) {
                    yield_now().await;
                }
            }
        }
        if let Operation::Reschedule(_) = operation {
            // Unlike the other operations, these make no progress until they are polled.
            unconstrained(join_all(started)).await;
        } else {
            for one in started {
                one.await;
            }
        }
    }

    fn start<'a>(
        &'a self,
        record: &Found,
        operation: Operation,
    ) -> BoxFuture<'a, Result<State, ChangeError>> {
        let maybe_sent = self.maybe_sent_before_start(record.lsn, &record.held.hold);
        let state = |success| {
            move |changed| match changed {
                Changed::Done { maybe_sent: false } => success,
                Changed::Done { maybe_sent: true } => State::MaybeDelivered,
                Changed::TooLate | Changed::Unknown => State::Ended,
            }
        };
        match operation {
            Operation::Inspect => {
                let state = |is_pending| if is_pending { State::Held } else { State::Ended };
                self.store.is_pending(record).map_ok(state).err_into().boxed()
            }
            Operation::Cancel => self
                .store
                .cancel_found(record, maybe_sent)
                .map_ok(state(State::Cancelled))
                .err_into()
                .boxed(),
            Operation::Reschedule(due_ms) => self
                .store
                .reschedule_with(record.held.id, due_ms, maybe_sent)
                .map_ok(state(State::Rescheduled))
                .boxed(),
        }
    }

    async fn explain(&self, gone: &mut [&mut Timer]) -> Result<(), LookupError> {
        let mut gone: HashMap<_, _> = gone.iter_mut().map(|it| (it.local_id, it)).collect();
        if gone.is_empty() {
            return Ok(());
        }
        for entry in self.store.lives(WantedEnds::ids(gone.keys().copied()), usize::MAX).await? {
            gone.entry(entry.ending.id).and_modify(|timer| timer.complete(entry));
        }
        gone.retain(|_, timer| timer.history.is_none());
        if gone.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = gone.keys().copied().map(Some).collect();
        for (_, newest) in self.store.find_all(None, &[], &ids, MAX_BULK_RECORDS).await? {
            if let Some(timer) = gone.get_mut(&newest.held.id)
                && timer.record.as_ref().is_some_and(|record| record.lsn < newest.lsn)
            {
                (timer.record, timer.state) = (Some(newest), State::Changing);
            }
        }
        Ok(())
    }
}

/// Bounds a lookup by a deadline.
pub(super) async fn before<T, E: From<LookupError>>(
    deadline: Instant,
    lookup: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    timeout_at(deadline, lookup).await.unwrap_or_else(|_| Err(LookupError::Busy.into()))
}
