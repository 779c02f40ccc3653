//! Finds the sends that a cancel or reschedule may have missed, and has them checked before they
//! are stored: those from an absence, and those that a request with their key has overtaken.

use std::time::Duration;

use super::backlog::Timestamps;
use super::context::RequestContext;
use super::hold::ValidatedMessages;
use crate::admission::{Rejection, topic_of};
use crate::clock::{EpochMs, since_boot};
use crate::intercept::transaction_marks::without_marks;
use crate::journal::LATE_ARRIVAL_MS;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::timers::{IfUnknown, LateCause, LateSend};

/// A change that follows a send sooner than this is concurrent with it. Producers wait much longer
/// before they retry.
const MIN_RETRY_TIME: Duration = Duration::from_millis(100);

/// What is known about the time at which a send was made.
#[derive(Debug, Clone, Copy)]
pub(super) struct SendTime {
    pub(super) sent_ms: EpochMs,
    /// The changes from this time since boot on must cover the send.
    covered_from: Duration,
    /// Set if the send may be from an absence, which began at this time.
    pub(super) absence: Option<(EpochMs, IfUnknown)>,
}

impl SendTime {
    pub(super) fn is_late(&self) -> bool {
        since_boot() >= self.covered_from
    }
}

impl RequestContext {
    /// Call it when the request arrives. `None` for a one-way send, which is never retried.
    pub(super) fn send_time(&self, request: &Command, arrival_ms: EpochMs) -> Option<SendTime> {
        let born_ms = Send::of(&request.header).filter(|_| !request.is_oneway())?.born_ms();
        let now = since_boot();
        let age = born_ms.map(|ms| self.producer_clock.lock().observe(ms, arrival_ms, now));
        let age = age.unwrap_or_default();
        let sent_ms = arrival_ms.saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX));
        Some(SendTime {
            sent_ms,
            covered_from: (now + MIN_RETRY_TIME).saturating_sub(age),
            absence: self.absence_of(Timestamps { born_ms, sent_ms, arrival_ms }),
        })
    }

    fn absence_of(&self, send: Timestamps) -> Option<(EpochMs, IfUnknown)> {
        let absence = self.shared.journal.as_ref()?.last_absence(&self.port.broker.name)?;
        let if_unknown = self.backlog.check_for(absence, send)?;
        // The journal keeps only the last absence, and the send may be from the one before.
        let latest_ms = send.sent_ms.max(send.born_ms.unwrap_or(EpochMs::MAX));
        let is_earlier = latest_ms < absence.since_ms.saturating_sub(LATE_ARRIVAL_MS);
        Some((if is_earlier { latest_ms } else { absence.since_ms }, if_unknown))
    }

    /// Whether a change can have missed the request, or can before it reaches the store.
    pub(super) fn may_be_missed(&self, request: &Command, time: SendTime) -> bool {
        time.absence.is_some() || time.is_late() || !self.sequencer.is_idle(topic_of(request))
    }

    /// Makes later changes wait for the messages. Returns those that an earlier one may have missed.
    pub(super) fn announce(
        &self,
        request: &Command,
        messages: &mut ValidatedMessages,
        time: SendTime,
    ) -> Vec<LateSend> {
        let Some(requests) = &self.shared.requests else { return Vec::new() };
        let timers = requests.timers();
        let mut sends = Vec::new();
        let mut announced = Vec::new();
        for (command, due_ms) in messages.due_times(request) {
            let Some(send) = Send::of(&command.header) else { continue };
            let [unique_key, keys] = send.properties().find([name::UNIQ_KEY, name::KEYS]);
            let Some(unique_key @ [_, ..]) = unique_key else { continue };
            let keys = without_marks(keys.unwrap_or_default());
            // A change takes these two steps in the other order, so one side sees the other.
            let pending = timers.commits.begin_with_keys(unique_key, &keys);
            let is_overtaken =
                timers.recent_changes.may_include(pending.key_hashes(), time.covered_from);
            announced.push(pending);
            let overtaken = is_overtaken.then_some(LateCause::Overtaken { sent_ms: time.sent_ms });
            let absence = time.absence.map(|(since_ms, if_unknown)| LateCause::Absence {
                since_ms,
                sent_ms: time.sent_ms,
                if_unknown,
            });
            for cause in absence.into_iter().chain(overtaken) {
                sends.push(LateSend::new(send, &command.body, messages.arrival, due_ms, cause));
            }
        }
        messages.announced = announced;
        sends
    }

    /// Fails if the request must be rejected.
    pub(super) async fn check_late(
        &self,
        request: &Command,
        messages: &mut ValidatedMessages,
        time: SendTime,
    ) -> Result<(), Rejection> {
        let sends = self.announce(request, messages, time);
        let Some(requests) = self.shared.requests.as_ref().filter(|_| !sends.is_empty()) else {
            return Ok(());
        };
        let result = requests.late_sends().check(&sends).await;
        if result.is_err() {
            messages.announced.clear();
        }
        result.map_err(Rejection::unavailable)
    }
}
