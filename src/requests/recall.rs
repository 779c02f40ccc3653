//! Takes held messages back for the clients that sent them: by the handle that a send was answered with, or by a
//! message that names the unique key of another.
//!
//! A unique key is not unique: a client that tries again sends it again, and so does whoever sends on what he has
//! received. Of those the ones are meant that were sent for the same time, or with the same delay shortly before or
//! after. Only what will certainly never come is answered with a success.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Origin, Requests, reply, text};
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::intercept::hold::Pending;
use crate::remoting::code::response::{ILLEGAL_OPERATION, SUCCESS, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::recall_handle::RecallHandle;
use crate::remoting::send::{Send, is_send};
use crate::store::{
    ChangeError, Changed, End, Ending, Found, NotReady, Store, Story, TimerId, WantedEnds,
};

/// Clients wait for 3 s.
const WITHIN: Duration = Duration::from_millis(2_500);
/// For how long a client may try to send one message.
const TRIES_MS: u64 = 120_000;
/// Messages that have had one unique key.
const COPIES: usize = 10_000;

impl Requests {
    /// Executes a recall or a cancelling send. `None`: it needs no response.
    pub(crate) async fn cancel(&self, request: &Command, origin: &Origin) -> Option<Command> {
        let result = match target_of(request) {
            Ok(named) => self.take_back(&named).await.map(|()| named.key),
            Err(cause) => Err((ILLEGAL_OPERATION, cause)),
        };
        let send = is_send(request).then(|| Pending::of(request, origin.host, origin.port));
        match (result, send) {
            // Clients expect a message id, although nothing is stored.
            (Ok(_), Some(send)) => send.answer(Ok(TimerId(0))),
            (Ok(key), None) => Some(reply(request, SUCCESS, &[("msgId", &key)])),
            (Err((code, cause)), Some(send)) => send.refused(code, &cause),
            (Err((code, cause)), None) => Some(request.reply(code, Some(&cause))),
        }
    }

    /// Whether this proxy has a message with the key that a recall or a cancelling send names.
    pub(crate) async fn holds_target(&self, request: &Command) -> Result<bool, NotReady> {
        let Ok(Named { topic, key, .. }) = target_of(request) else { return Ok(false) };
        Ok(!self.parts.store.find_key(Some(topic.as_bytes()), key.as_bytes(), 1).await?.is_empty())
    }

    /// Takes back what [`names_others`] says, whichever proxy holds it.
    pub(crate) async fn take_back(&self, named: &Named) -> Result<(), (i32, String)> {
        let others = async {
            match &self.parts.others {
                Some(others) => others(named).await,
                None => Vec::new(),
            }
        };
        let (here, others) = tokio::join!(take_back(&self.parts.store, named), others);
        let count = others.len();
        match others.into_iter().fold(here, Taken::max) {
            Taken::Back => Ok(()),
            Taken::Late(why) => Err((ILLEGAL_OPERATION, why)),
            Taken::Undecided(why) => Err((SYSTEM_BUSY, format!("undecided, ask again: {why}"))),
            Taken::Another => {
                let why = "recallHandle: the message with its key has another time or broker: a damaged one";
                Err((ILLEGAL_OPERATION, why.to_owned()))
            }
            Taken::Unknown => {
                let who = if count == 0 { "this proxy holds" } else { "no proxy holds" };
                let why = format!(
                    "{who} no such message: there was none, or it ended longer ago than --history"
                );
                Err((ILLEGAL_OPERATION, why))
            }
        }
    }
}

/// What one proxy says of messages that were to be taken back. Of several proxies the last one in this order counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "outcome", content = "why", rename_all = "lowercase")]
pub(crate) enum Taken {
    /// It has none.
    Unknown,
    /// It has one with the key, of which the handle says something else.
    Another,
    /// None will come.
    Back,
    /// It does not know yet.
    Undecided(String),
    /// One has come, or may.
    Late(String),
}

/// Asks the other proxies.
pub(crate) type Others =
    Arc<dyn Fn(&Named) -> BoxFuture<'static, Vec<Taken>> + std::marker::Send + Sync>;

/// Takes back what one store holds.
pub(crate) async fn take_back(store: &Store, named: &Named) -> Taken {
    match timeout(WITHIN, cancel(store, named)).await {
        Ok(Ok(taken)) => taken,
        Ok(Err(err)) => Taken::Undecided(err.to_string()),
        Err(_) => {
            let why = "a try to deliver it is under way, or the disk is busy";
            Taken::Undecided(why.to_owned())
        }
    }
}

async fn cancel(store: &Store, named: &Named) -> Result<Taken, ChangeError> {
    // Others may have it among their keys.
    let mut held =
        store.find_key(Some(named.topic.as_bytes()), named.key.as_bytes(), COPIES).await?;
    held.retain(|one| one.held.hold.unique_key == named.key);
    let times = |one: &Found| Times::of(one.held.hold.due_ms, one.held.hold.accepted_ms);
    let is_named = |times: &Times| Some(times.due_ms) == named.due_ms;
    let is_for = |one: &&Found| {
        named.broker.as_ref().is_none_or(|broker| one.held.hold.lane.broker == *broker)
    };
    let mut sent = held.iter().filter(is_for).map(times).find(is_named);
    if sent.is_none() && named.due_ms.is_some() && !held.is_empty() {
        let ended = ended(store, named).await?;
        sent = ended.iter().map(|(_, story)| Times::of_ended(story)).find(is_named);
    }
    let is_meant = |sent: Option<Times>, times| sent.is_none_or(|sent| sent.is_another_try(times));
    let has_any = !held.is_empty();
    // One that waits for another time by now cannot be told from the others.
    let is_moved = |one: &Found| one.lsn.0 != one.held.id.0;
    let is_known = sent.is_some() || named.broker.is_none();
    held.retain(|one| is_meant(sent, times(one)) && (is_known || is_moved(one)));
    if has_any && held.is_empty() && !is_known {
        return Ok(Taken::Another);
    }
    let cancels: Vec<_> = held.iter().map(|one| store.cancel_found(one)).collect();
    let (mut never, mut maybe, mut delivered) = (0, false, None);
    for cancelled in cancels {
        if let Changed::Done { maybe_sent } = cancelled.await? {
            (never, maybe) = (never + 1, maybe | maybe_sent);
        }
    }
    let mut any = never > 0;
    let ended = ended(store, named).await?;
    let sent =
        sent.or_else(|| ended.iter().map(|(_, story)| Times::of_ended(story)).find(is_named));
    for (ending, story) in ended {
        if is_meant(sent, Times::of_ended(&story)) {
            (any, maybe) = (true, maybe | story.maybe_sent);
            delivered = delivered.max((ending.end == End::Delivered).then_some(ending.at_ms));
        }
    }
    Ok(match delivered {
        Some(at_ms) if never == 0 => {
            Taken::Late(format!("too late: it was delivered at {}", stamp(at_ms)))
        }
        Some(at_ms) => Taken::Late(format!(
            "too late: one with this key was delivered at {}; others were taken back: {never}",
            stamp(at_ms)
        )),
        None if maybe => {
            let why = "too late: a broker was sent it and has not answered, so that it may come";
            Taken::Late(why.to_owned())
        }
        None if any => Taken::Back,
        None => Taken::Unknown,
    })
}

/// What is known of those that have ended.
async fn ended(store: &Store, named: &Named) -> Result<Vec<(Ending, Story)>, NotReady> {
    let wanted = WantedEnds::default().or_key(None, named.key.as_bytes());
    let lives = store.lives(wanted, COPIES).await?;
    let stories = lives.into_iter().filter_map(|life| Some((life.ending, life.story?)));
    Ok(stories.filter(|(_, story)| story.topic == named.topic).collect())
}

/// When a message was due and when it was accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Times {
    due_ms: EpochMs,
    accepted_ms: EpochMs,
}

impl Times {
    fn of(due_ms: EpochMs, accepted_ms: EpochMs) -> Self {
        Self { due_ms, accepted_ms }
    }

    fn of_ended(story: &Story) -> Self {
        Self::of(story.due_ms, story.accepted_ms)
    }

    /// Whether a client that got no answer may have sent the one as the other.
    fn is_another_try(self, other: Self) -> bool {
        let later = self.accepted_ms.saturating_sub(other.accepted_ms);
        let has_same_delay = self.due_ms.saturating_sub(other.due_ms) == later;
        self.due_ms == other.due_ms || (has_same_delay && later.unsigned_abs() <= TRIES_MS)
    }
}

/// Messages that are to be taken back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Named {
    topic: String,
    /// Their unique key.
    key: String,
    /// When they were due as they were sent, if that is known.
    #[serde(default)]
    due_ms: Option<EpochMs>,
    /// The one that they are for, where a handle says it; a handle is right in every word.
    #[serde(default)]
    broker: Option<String>,
}

/// The messages that a recall or a cancelling send names.
fn target_of(request: &Command) -> Result<Named, String> {
    if let Some(named) = names_others(request) {
        return Ok(named);
    }
    let handle =
        std::str::from_utf8(text(request, "recallHandle")).ok().and_then(RecallHandle::decode);
    let handle = handle.ok_or("recallHandle: no handle of a delayed message, or a damaged one")?;
    // Authorization has checked the request's topic, not the handle's.
    let topic = String::from_utf8_lossy(text(request, "topic"));
    if topic != handle.topic {
        return Err(format!(
            "recallHandle: it is of a message for {:?}, not {topic:?}",
            handle.topic
        ));
    }
    Ok(Named {
        topic: handle.topic,
        key: handle.unique_key,
        due_ms: Some(handle.due_ms),
        broker: Some(handle.broker),
    })
}

/// The messages that a send wants taken back: it is none to deliver.
pub(crate) fn names_others(send: &Command) -> Option<Named> {
    let view = Send::of(&send.header).filter(|view| !view.is_batch())?;
    let properties = view.properties();
    let named = properties.get(name::TIMER_DEL_UNIQKEY)?;
    let topic = view.topic();
    // From 5.3.2 on, the topic stands before it.
    let with_topic = named.strip_prefix(topic).and_then(|rest| rest.strip_prefix(b"+"));
    let key = with_topic.unwrap_or(named);
    // Brokers look for it among those that are due at that time.
    let due = properties.get(name::TIMER_DELIVER_MS).and_then(|due| std::str::from_utf8(due).ok());
    Some(Named {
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
    fn of_what_several_proxies_say_the_least_that_was_reached_counts() {
        let late = Taken::Late(String::new());
        let order =
            [Taken::Unknown, Taken::Another, Taken::Back, Taken::Undecided("x".into()), late];
        assert!(order.is_sorted());
    }

    #[test]
    fn a_message_names_others_with_or_without_its_topic() {
        for (value, key) in [("A1", "A1"), ("Orders+A1", "A1"), ("Other+A1", "Other+A1")] {
            let properties = format!("TIMER_DELIVER_MS\u{1}5\u{2}TIMER_DEL_UNIQKEY\u{1}{value}");
            let send = Command::request(310, &[("b", "Orders"), ("i", &properties)], Bytes::new());
            let (topic, key) = ("Orders".into(), key.into());
            let named = Named { topic, key, due_ms: Some(5), broker: None };
            assert_eq!(names_others(&send), Some(named));
        }
        let send = Command::request(310, &[("b", "Orders"), ("i", "DELAY\u{1}3")], Bytes::new());
        assert_eq!(names_others(&send), None);
    }
}
