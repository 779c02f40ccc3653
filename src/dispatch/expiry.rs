//! Prevents the delivery of messages that have passed their expiry deadline.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::permit::DeliveryPermit;
use super::send_attempt::SendOutcome;
use crate::clock::{Clock, EpochMs};
use crate::store::{Due, Held, Hold, Lsn, ReadError};

/// Decides when messages expire, and saves and completes the expired ones.
pub(crate) trait Expirer: Send + Sync {
    /// The last time at which the message may be sent. `None` if it never expires.
    fn deadline_ms(&self, hold: &Hold) -> Option<EpochMs>;

    /// Returns when the messages are durable in a file.
    fn save(&self, messages: Vec<Held>) -> BoxFuture<'_, Result<(), String>>;

    /// Completes a saved message that is leaving its lane. `maybe_sent` is true if an attempt by
    /// this process got no response. Must not block.
    fn complete(&self, due: Due, held: &Held, maybe_sent: bool);
}

/// The deadline or expiry outcome of each message in one read. Messages that cannot expire have no
/// entry, so the map is usually empty.
#[derive(Default)]
pub(super) struct ExpiryCheck(HashMap<Lsn, Result<EpochMs, SendOutcome>>);

impl ExpiryCheck {
    /// Saves the messages that have expired. `permits` has one entry for each message.
    pub(super) async fn run(
        expirer: Option<&dyn Expirer>,
        read: &[(Due, Result<Held, ReadError>)],
        permits: &[Option<Arc<DeliveryPermit>>],
        clock: &dyn Clock,
    ) -> Self {
        let Some(expirer) = expirer else { return Self::default() };
        let now_ms = clock.wall_ms();
        // Expiry requires the lease, because a new owner may have delivered or rescheduled the
        // message.
        let has_lease = |permit: &Option<Arc<DeliveryPermit>>| {
            permit.as_ref().is_none_or(|it| it.allows(clock.wall_ms()))
        };
        let mut results = HashMap::new();
        let mut expired = Vec::new();
        for ((due, held), permit) in read.iter().zip(permits) {
            let Ok(held) = held else { continue };
            match expirer.deadline_ms(&held.hold) {
                Some(deadline_ms) if deadline_ms < now_ms && has_lease(permit) => {
                    expired.push((due.lsn, held, permit))
                }
                Some(deadline_ms) => drop(results.insert(due.lsn, Ok(deadline_ms))),
                None => {}
            }
        }
        if expired.is_empty() {
            return Self(results);
        }
        let saved =
            expirer.save(expired.iter().map(|(_, held, _)| Held::clone(held)).collect()).await;
        for (lsn, held, permit) in expired {
            let outcome = match &saved {
                Ok(()) if !has_lease(permit) => SendOutcome::NotStarted,
                Ok(()) => {
                    let hold = Hold { body: Bytes::new(), ..held.hold.clone() };
                    SendOutcome::Expired(Box::new(Held { id: held.id, hold }))
                }
                Err(_) => SendOutcome::ExpiredUnsaved,
            };
            results.insert(lsn, Err(outcome));
        }
        Self(results)
    }

    /// The last time at which the message may be sent, or the outcome of its job if that has passed.
    pub(super) fn take(&mut self, lsn: Lsn) -> Result<EpochMs, SendOutcome> {
        self.0.remove(&lsn).unwrap_or(Ok(EpochMs::MAX))
    }
}
