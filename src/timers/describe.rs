//! Converts messages to their admin API representation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::resolve::Operation;
use super::timer::{Timer, TimerState};
use crate::api::messages::{Delivered, Message, MessageState, Series};
use crate::api::names::TopicAndName;
use crate::api::series::DescribedRun;
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::dispatch::forward::occurrence_key;
use crate::domain::actor::DescribedActor;
use crate::domain::ending::EndedAs;
use crate::domain::runs::Run;
use crate::intercept::recurrence::Recurrence;
use crate::remoting::properties::name;
use crate::remoting::send::{Send, SendField, is_retry_topic};
use crate::remoting::{message_id, stored};
use crate::store::{HistoryDetails, Hold, Rescheduling, producer_keys};

/// The bit of `sysFlag` for a body that the producer compressed.
const COMPRESSED: i32 = 1;
const SHOWN_OCCURRENCES: usize = 3;

impl Timer {
    pub(crate) fn describe(&self, now_ms: EpochMs) -> Message {
        let hold = self.record.as_ref().map(|it| &it.held.hold);
        let details = self.details();
        // The record may predate a reschedule.
        let due_ms = details.map(|it| it.due_ms).or(hold.map(|it| it.due_ms));
        let state = match self.state {
            TimerState::Cancelled | TimerState::MaybeDelivered => MessageState::Cancelled,
            TimerState::Delivered => MessageState::Delivered,
            TimerState::Transferred(_) => MessageState::Transferred,
            TimerState::Ended => MessageState::Ended,
            TimerState::InDoubt(_) => MessageState::InDoubt,
            TimerState::Held
            | TimerState::Rescheduled
            | TimerState::Changing
            | TimerState::Unknown(_) => {
                if due_ms > Some(now_ms) {
                    MessageState::Pending
                } else {
                    MessageState::Overdue
                }
            }
        };
        let is_transferred = matches!(self.state, TimerState::Transferred(_));
        let former_broker =
            || details.map(|it| if is_transferred { String::new() } else { text(&it.broker) });
        let labels = match details {
            Some(details) if hold.is_none() => details.labels.decode(),
            _ => None,
        };
        let rescheduling = self.rescheduling();
        Message {
            id: message_id::short(self.id.0),
            state,
            ended_as: self.ended_as(),
            ended: self.ended_at(),
            ended_by: self.ended_by(),
            rescheduled: rescheduling.as_ref().map(|it| stamp(it.at_ms)),
            rescheduled_by: rescheduling.and_then(|it| it.actor.describe()),
            delivered: self.delivered(),
            refusals: details.map_or(0, |it| it.rejections),
            why: self.explanation(Operation::Inspect),
            due: due_ms.map(stamp),
            due_ms,
            accepted: due_ms.map(|_| stamp(self.accepted_ms)),
            client: hold.map(|it| it.client.clone()).or_else(|| details.map(|it| text(&it.client))),
            broker: hold.map(|it| it.lane.broker_name().to_owned()).or_else(former_broker),
            topic: hold.map(|it| &it.lane.topic).or(details.map(|it| &it.topic)).map(|it| text(it)),
            queue: hold.map(|it| it.lane.queue).or(details.map(|it| it.queue)),
            unique_key: hold
                .map(|it| text(&it.unique_key))
                .or_else(|| labels?.unique_key.map(text)),
            keys: hold.map(|it| producer_keys(&it.keys)).or(labels.map(|it| it.keys)).map(text),
            tag: hold
                .map(|it| message_tag(it).unwrap_or_default())
                .or_else(|| labels?.tag.map(text)),
            name: hold.and_then(Hold::name).map(str::to_owned).or_else(|| labels?.name.map(text)),
            retry: hold.and_then(retry_number),
            series: hold.and_then(|it| describe_series(it, state.is_held(), now_ms)),
            history_only: hold.is_none(),
            keys_truncated: labels.is_some_and(|it| it.is_truncated),
            ..Message::default()
        }
    }

    pub(super) fn ended_as(&self) -> Option<EndedAs> {
        self.history.as_ref()?.ended_as()
    }

    fn ended_by(&self) -> Option<Box<DescribedActor>> {
        // A cancel that has lost to a takeover leaves its actor in the entry of a transfer.
        if !self.history.as_ref()?.completion().is_cancel() {
            return None;
        }
        self.details()?.changed_by.ended.describe()
    }

    /// The history comes first, because the record may predate a reschedule.
    fn rescheduling(&self) -> Option<Rescheduling> {
        match self.details() {
            Some(details) => details.changed_by.rescheduled.clone(),
            None => self.record.as_ref()?.held.hold.rescheduling(),
        }
    }

    /// `None` unless the message is a series.
    pub(super) fn series_name(&self) -> Option<TopicAndName> {
        if !self.is_series() {
            return None;
        }
        if let Some(record) = &self.record {
            let hold = &record.held.hold;
            return Some(TopicAndName { topic: text(&hold.lane.topic), name: hold.name()?.into() });
        }
        let details = self.details()?;
        let name = details.labels.decode()?.name?;
        Some(TopicAndName { topic: text(&details.topic), name: text(name) })
    }

    /// Whether this is a series that a cancel has ended. `operation` has set the state.
    pub(super) fn is_cancelled_series(&self, operation: Operation<'_>) -> bool {
        let has_ended = match self.state {
            TimerState::Cancelled => true,
            // A reschedule leaves this state too, and the series then continues.
            TimerState::MaybeDelivered => {
                self.history.is_some() || operation.new_due_ms().is_none()
            }
            _ => false,
        };
        has_ended && self.is_series() && self.ended_as().is_none()
    }

    /// What users need to know beyond the name of the state that `operation` has set.
    pub(super) fn explanation(&self, operation: Operation<'_>) -> Option<String> {
        let mut cause = self.ended_as().map(|ended_as| match ended_as {
            EndedAs::Replaced if self.is_series() => {
                "a later message with the same name has replaced it; the series has ended unless \
                 that message repeats too"
                    .to_owned()
            }
            EndedAs::Replaced => "a later message with the same name has replaced it".to_owned(),
            EndedAs::Expired if self.is_series() => "its last occurrence was not sent".to_owned(),
            EndedAs::Expired => {
                "it has expired, and was saved in expired/ to be delivered as a new message or \
                 discarded"
                    .to_owned()
            }
        });
        if self.is_cancelled_series(operation) {
            cause = Some("the whole series has ended".to_owned());
        }
        let parts = [cause, self.state.explanation()];
        parts.into_iter().flatten().reduce(|all, it| format!("{all}; {it}"))
    }

    pub(super) fn details(&self) -> Option<&HistoryDetails> {
        self.history.as_ref()?.details.as_ref()
    }

    pub(crate) fn ended_at(&self) -> Option<String> {
        self.history.as_ref().map(|it| stamp(it.ending.at_ms))
    }

    pub(crate) fn delivered(&self) -> Option<Delivered> {
        if self.state != TimerState::Delivered {
            return None;
        }
        let details = self.details()?;
        Some(Delivered {
            broker: text(&details.broker),
            queue: details.queue,
            offset: details.offset,
        })
    }
}

fn retry_number(hold: &Hold) -> Option<u32> {
    if !is_retry_topic(&hold.lane.topic) {
        return None;
    }
    let header = stored::decode(&hold.header).ok()?;
    let send = Send::of(&header).filter(|it| it.is_held_retry())?;
    text(send.field(SendField::ReconsumeTimes)?).parse().ok()
}

fn describe_series(hold: &Hold, is_held: bool, now_ms: EpochMs) -> Option<Series> {
    if !hold.is_series() {
        return None;
    }
    let header = stored::decode(&hold.header).ok()?;
    let rule = Recurrence::of(&header).ok()?;
    let [repeat, zone] = header.properties().find([name::SCHEDULE_REPEAT, name::SCHEDULE_ZONE]);
    let first_ms = if is_held { rule.next_after(hold.due_ms.max(now_ms)) } else { None };
    let times = std::iter::successors(first_ms, |it| rule.next_after(*it));
    let describe = |run: Run| DescribedRun { run, unique_key: occurrence_key(hold, run.due_ms) };
    Some(Series {
        repeat: text(repeat?),
        zone: zone.map(text),
        until: rule.until_ms.map(stamp),
        next: times.take(SHOWN_OCCURRENCES).map(stamp).collect(),
        paused: None,
        next_delivery: None,
        registered: Some(stamp(hold.accepted_ms)),
        runs: hold.run_history().runs.into_iter().map(describe).collect(),
    })
}

pub(crate) fn add_contents(message: &mut Message, hold: &Hold) {
    let properties = message.properties.insert(Default::default());
    if let Ok(header) = stored::decode(&hold.header)
        && let Some(send) = Send::of(&header)
    {
        properties.extend(send.properties().iter().map(|(name, value)| (text(name), text(value))));
        message.born_ms = send.born_ms();
        let flags = send.field(SendField::SysFlag).and_then(|flags| text(flags).parse().ok());
        message.compressed = flags.is_some_and(|flags: i32| flags & COMPRESSED != 0);
    }
    match std::str::from_utf8(&hold.body) {
        Ok(body) => message.body = Some(body.to_owned()),
        Err(_) => message.body_base64 = Some(STANDARD.encode(&hold.body)),
    }
}

pub(super) fn message_tag(hold: &Hold) -> Option<String> {
    stored::tag(&hold.header).filter(|tag| !tag.is_empty()).map(text)
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
