//! What is checked between reading a message and sending it: whether it has expired, and whether a
//! series may send its occurrence.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::permit::DeliveryPermit;
use super::send_attempt::{DISK_RETRY_DELAY, Occurrence, SendJob, SendOutcome};
use super::series::SeriesAdvancer;
use crate::clock::{Clock, EpochMs};
use crate::domain::runs::RunOutcome;
use crate::store::{Due, Held, Hold, Lsn, ReadError};

/// Decides when messages expire, and saves and completes the expired ones.
pub(crate) trait Expirer: Send + Sync {
    /// The last time at which the message may be sent. `None` if it never expires.
    fn deadline_ms(&self, hold: &Hold) -> Option<EpochMs>;

    /// Returns when the messages are durable in a file.
    fn save(&self, messages: Vec<Held>) -> BoxFuture<'_, std::io::Result<()>>;

    /// Completes a saved message that is leaving its lane. `maybe_sent` is true if an attempt by
    /// this process got no response. Must not block.
    fn complete(&self, due: Due, held: &Held, maybe_sent: bool);
}

pub(crate) struct SendChecks {
    pub(crate) expirer: Arc<dyn Expirer>,
    pub(crate) series: SeriesAdvancer,
}

/// The results for the messages of one read. Most messages have no entry.
#[derive(Default)]
pub(super) struct CheckResults {
    /// The last time at which a message may be sent, or why it is not sent.
    deadlines: HashMap<Lsn, Result<EpochMs, SendOutcome>>,
    occurrences: HashMap<Lsn, Box<Occurrence>>,
}

impl CheckResults {
    /// Saves the messages that have expired. `permits` has one entry for each message.
    pub(super) async fn of(
        SendChecks { expirer, series }: &SendChecks,
        read: &[(Due, Result<Held, ReadError>)],
        permits: &[Option<Arc<DeliveryPermit>>],
        clock: &dyn Clock,
    ) -> Self {
        let mut results = Self::default();
        series.refresh_routes(read).await;
        let now_ms = clock.wall_ms();
        // Expiry requires the lease, because a new owner may have delivered or rescheduled the
        // message.
        let has_lease = |permit: &Option<Arc<DeliveryPermit>>| {
            permit.as_ref().is_none_or(|it| it.allows(clock.wall_ms()))
        };
        let mut expired = Vec::new();
        for ((due, held), permit) in read.iter().zip(permits) {
            let Ok(held) = held else { continue };
            // A paused series would advance without the check that precedes a send.
            if held.hold.is_series() && due.due_ms > now_ms {
                results.deadlines.insert(due.lsn, Err(SendOutcome::Early));
                continue;
            }
            let deadline_ms = expirer.deadline_ms(&held.hold);
            let has_expired = deadline_ms.is_some_and(|it| it < now_ms && has_lease(permit));
            let mut result = deadline_ms.map(Ok);
            if held.hold.is_series() {
                match series.prepare(held, due.len, deadline_ms, now_ms) {
                    Ok(occurrence) => {
                        // It is not saved, because sending that file would start a second series.
                        if occurrence.outcome != Some(RunOutcome::Delivered) {
                            let outcome = has_lease(permit).then(|| expired_outcome(held));
                            result = Some(Err(outcome.unwrap_or(SendOutcome::NotStarted)));
                        }
                        results.occurrences.insert(due.lsn, occurrence.into());
                    }
                    Err(outcome) => result = Some(Err(outcome)),
                }
            } else if has_expired {
                expired.push((due.lsn, held, permit));
            }
            results.deadlines.extend(result.map(|it| (due.lsn, it)));
        }
        if expired.is_empty() {
            return results;
        }
        let saved =
            expirer.save(expired.iter().map(|(_, held, _)| Held::clone(held)).collect()).await;
        for (lsn, held, permit) in expired {
            let outcome = match &saved {
                Ok(()) if !has_lease(permit) => SendOutcome::NotStarted,
                Ok(()) => expired_outcome(held),
                Err(_) => SendOutcome::Postponed(DISK_RETRY_DELAY),
            };
            results.deadlines.insert(lsn, Err(outcome));
        }
        results
    }

    /// Moves a message's results into its job. Fails with the job's outcome if it is not to be sent.
    pub(super) fn apply(&mut self, job: &mut SendJob) -> Result<(), SendOutcome> {
        let lsn = job.attempt.due.lsn;
        job.occurrence = self.occurrences.remove(&lsn);
        job.deadline_ms = self.deadlines.remove(&lsn).unwrap_or(Ok(EpochMs::MAX))?;
        Ok(())
    }
}

fn expired_outcome(held: &Held) -> SendOutcome {
    let hold = Hold { body: Bytes::new(), ..held.hold.clone() };
    SendOutcome::Expired(Box::new(Held { id: held.id, hold }))
}
