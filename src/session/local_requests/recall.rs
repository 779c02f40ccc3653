//! Cancellation by clients: a recall with the handle from a send response, or a send with
//! `TIMER_DEL_UNIQKEY`. It succeeds only if the message is certain never to be delivered.

use super::{LocalRequests, ext_bytes};
use crate::admission::Rejection;
use crate::api::changes::{Recall, RecallOutcome, Recalled};
use crate::coordinator::{Coordinator, GroupRecall, RoundOutcome, Verdict};
use crate::domain::actor::Actor;
use crate::metrics::why;
use crate::peers::Extent;
use crate::remoting::code::response::{ILLEGAL_OPERATION, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::recall_handle::RecallHandle;
use crate::remoting::send::Send;
use crate::store::LookupError;
use crate::timers::TimerError;
use crate::util::deadline::Deadline;

impl LocalRequests {
    /// Whether this proxy holds a message with the key of a recall or a cancelling send.
    pub(crate) async fn holds_target(&self, request: &Command) -> Result<bool, LookupError> {
        let Ok(Recall { topic, key, .. }) = target_of(request) else { return Ok(false) };
        let view = self.parts.store.current();
        let found = view.lookup_key(Some(topic.as_bytes()), key.as_bytes(), 1).await?;
        Ok(!found.is_empty())
    }

    /// Cancels the messages at whichever proxy holds them. `round` is the first attempt, if any.
    pub(crate) async fn recall(
        &self,
        recall: &Recall,
        actor: &Actor,
        deadline: Deadline,
        round: Option<RoundOutcome>,
    ) -> Result<(), Rejection> {
        let undecided = |cause: String| Rejection::unavailable(format!("undecided: {cause}"));
        let peers = self.parts.peers.fan_out().for_messages(Extent::Names);
        let mut peers = peers.on_behalf_of(actor.clone()).until(deadline);
        let recall = GroupRecall::new(&self.parts.timers, recall, actor, round);
        let verdict = Coordinator::new(&mut peers).change(&recall).await;
        let Verdict { merged, unsearched, .. } =
            verdict.map_err(|err| Rejection::new(SYSTEM_BUSY, why::UNAVAILABLE, err.detail))?;
        let Recalled { outcome, why, .. } =
            Recalled::new(merged.body.results, merged.body.outcome.min(RecallOutcome::Mismatch));
        let unanswered =
            merged.unanswered.iter().map(|peer| format!("proxy {peer} does not respond"));
        let missing = unanswered.chain(merged.problems).collect::<Vec<_>>().join("; ");
        Err(match outcome {
            RecallOutcome::Late => illegal(why.unwrap_or_default()),
            RecallOutcome::Undecided => undecided(why.unwrap_or_default()),
            RecallOutcome::Cancelled if missing.is_empty() => return Ok(()),
            // A client whose send to that proxy timed out has sent it again, with the same key.
            RecallOutcome::Cancelled => undecided(format!(
                "the message is cancelled, but a retried send may have left a copy on another \
                 proxy: {missing}"
            )),
            _ if !missing.is_empty() => undecided(missing),
            RecallOutcome::Mismatch => illegal(
                "recallHandle: corrupt; the message with this key has a different due time or \
                 broker",
            ),
            RecallOutcome::Unknown => match unsearched {
                Some(cause) => undecided(cause),
                None => illegal(TimerError::NotFound.to_string()),
            },
        })
    }
}

pub(crate) fn illegal(remark: impl Into<String>) -> Rejection {
    Rejection::new(ILLEGAL_OPERATION, why::ILLEGAL, remark)
}

/// Parses the target of a recall or a cancelling send.
pub(crate) fn target_of(request: &Command) -> Result<Recall, String> {
    if let Some(recall) = cancel_target(request) {
        return Ok(recall);
    }
    let handle =
        std::str::from_utf8(ext_bytes(request, "recallHandle")).ok().and_then(RecallHandle::decode);
    let handle = handle.ok_or("recallHandle: corrupt, or not the handle of a delayed message")?;
    // Authorization has checked the request's topic, not the handle's.
    let topic = String::from_utf8_lossy(ext_bytes(request, "topic"));
    if topic != handle.topic {
        return Err(format!("recallHandle: issued for topic {:?}, not {topic:?}", handle.topic));
    }
    Ok(Recall {
        topic: handle.topic,
        key: handle.unique_key,
        due_ms: Some(handle.due_ms),
        broker: Some(handle.broker),
    })
}

/// The `TIMER_DEL_UNIQKEY` of a send, which is then not delivered itself. With a name, it is rejected.
pub(crate) fn cancel_key<'a>(send: &Send<'a>) -> Option<&'a [u8]> {
    let key = send.properties().get(name::TIMER_DEL_UNIQKEY)?;
    if send.is_batch() || send.properties().get(name::SCHEDULE_NAME).is_some() {
        return None;
    }
    Some(key)
}

pub(crate) fn cancel_target(send: &Command) -> Option<Recall> {
    let view = Send::of(&send.header)?;
    let (target, properties) = (cancel_key(&view)?, view.properties());
    let topic = view.topic();
    // Since 5.3.2, the key is prefixed with `topic+`.
    let with_topic = target.strip_prefix(topic).and_then(|rest| rest.strip_prefix(b"+"));
    let key = with_topic.unwrap_or(target);
    // Brokers only match messages with this due time.
    let due = properties.get(name::TIMER_DELIVER_MS).and_then(|due| std::str::from_utf8(due).ok());
    Some(Recall {
        topic: String::from_utf8_lossy(topic).into_owned(),
        key: String::from_utf8_lossy(key).into_owned(),
        due_ms: due.and_then(|due| due.parse().ok()),
        broker: None,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn parses_cancel_key_with_or_without_topic_prefix() {
        for (value, key) in [("A1", "A1"), ("Orders+A1", "A1"), ("Other+A1", "Other+A1")] {
            let properties = format!("TIMER_DELIVER_MS\u{1}5\u{2}TIMER_DEL_UNIQKEY\u{1}{value}");
            let send = Command::request(310, &[("b", "Orders"), ("i", &properties)], Bytes::new());
            let (topic, key) = ("Orders".into(), key.into());
            let expected = Recall { topic, key, due_ms: Some(5), broker: None };
            assert_eq!(cancel_target(&send), Some(expected));
        }
        let send = Command::request(310, &[("b", "Orders"), ("i", "DELAY\u{1}3")], Bytes::new());
        assert_eq!(cancel_target(&send), None);
    }
}
