//! Has the journal check the sends that [`super::backlog`] finds, before they are stored.

use bytes::Bytes;

use super::SessionShared;
use super::context::RequestContext;
use super::hold::ValidatedMessages;
use crate::admission::Rejection;
use crate::clock::EpochMs;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::timers::IfUnknown;
use crate::timers::{KeyedSend, LateSend};

/// How a send is checked.
#[derive(Debug, Clone, Copy)]
pub(super) struct LateCheck {
    pub(super) absent_ms: EpochMs,
    if_unknown: IfUnknown,
}

impl RequestContext {
    /// `None` unless the request may be from an absence. A one-way send is never retried.
    pub(super) fn late_check(&self, request: &Command, arrival_ms: EpochMs) -> Option<LateCheck> {
        let journal = self.shared.journal.as_ref().filter(|_| !request.is_oneway())?;
        let absence = journal.recent_absence(&self.port.broker.name)?;
        let born_ms = Send::of(&request.header).and_then(|send| send.born_ms());
        let if_unknown = self.backlog.check_for(absence, born_ms, arrival_ms)?;
        Some(LateCheck { absent_ms: absence.since_ms, if_unknown })
    }

    /// Fails if the request must be rejected. Cancels wait for its messages from now on.
    pub(super) async fn check_late(
        &self,
        request: &Command,
        messages: &mut ValidatedMessages,
        LateCheck { absent_ms, if_unknown }: LateCheck,
    ) -> Result<(), Rejection> {
        let SessionShared { requests: Some(requests), .. } = &*self.shared else {
            return Ok(());
        };
        let mut sends = Vec::new();
        let mut announced = Vec::new();
        for (send, due_ms) in messages.due_times(request) {
            let Some(send) = Send::of(&send.header) else { continue };
            let names = [name::UNIQ_KEY, name::KEYS];
            if let [Some(unique_key @ [_, ..]), keys] = send.properties().find(names) {
                announced.push(requests.announce_send(unique_key, keys.unwrap_or_default()));
                sends.push(LateSend {
                    unique_key: Bytes::copy_from_slice(unique_key),
                    arrival_ms: messages.arrival,
                    due_ms,
                    absent_ms,
                    keyed: KeyedSend::arriving(send, messages.arrival, due_ms),
                });
            }
        }
        requests.late_sends().check(&sends, if_unknown).await.map_err(Rejection::unavailable)?;
        messages.announced = announced;
        Ok(())
    }
}
