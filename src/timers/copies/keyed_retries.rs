//! Finds changed retries that have a new unique key: those of C++ and Python clients, and those of
//! applications that build the message again.
//!
//! Only a message key leads to such a retry, and cancel records have none. So this depends on the
//! retry's record or history, and never proves that two messages are copies.

use std::sync::Arc;

use dashmap::DashMap;
use hyper::StatusCode;
use tokio::sync::OnceCell;

use super::older_peers::identity;
use super::retry_comparison::{Retry, as_sent, classify, ended_ms, is_cancelled};
use crate::api::cancelled_keys::MAX_CANCELS_PER_KEY;
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::messages::{KeyQuery, Message};
use crate::api::path;
use crate::clock::EpochMs;
use crate::peers::FanOut;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::timers::describe::text;
use crate::timers::timer::Timer;
use crate::timers::{Selector, TimerService, TopicScope};

/// A retry has all keys. Further ones are tried only if a key has too many messages.
const MAX_KEYS: usize = 8;
const MAX_MESSAGES_PER_KEY: usize = 1_000;

/// A send whose retry would have its message keys, but another unique key.
#[derive(Debug, Clone)]
pub(super) struct KeyedSend {
    identity: SendIdentity,
    keys: Vec<String>,
    /// A request may be about to change a retry that is still pending.
    is_overtaken: bool,
    /// Otherwise only the application can have done so, and a retry needs more evidence.
    client_renews_key: bool,
}

/// The messages with each topic and key; `None` if there are too many. The sends of one check often
/// share a key, which is looked up only once.
pub(super) type KeyLookups = DashMap<(String, String), Arc<OnceCell<Option<Vec<Message>>>>>;

impl KeyedSend {
    /// `None` for a send without a key.
    pub(super) fn arriving(
        send: Send<'_>,
        identity: &SendIdentity,
        is_overtaken: bool,
    ) -> Option<Self> {
        Some(Self {
            keys: keys_of_retry(send)?,
            identity: identity.clone(),
            is_overtaken,
            client_renews_key: send.header().is_resent_as_new_message(),
        })
    }

    /// Like [`Self::arriving`].
    pub(super) fn stored(timer: &Timer) -> Option<Self> {
        let header = stored::decode(&timer.record.as_ref()?.held.hold.header).ok()?;
        Self::arriving(Send::of(&header)?, &as_sent(timer), false)
    }

    pub(super) fn client_renews_key(&self) -> bool {
        self.client_renews_key
    }

    /// Rules most messages out before their records are read.
    fn may_be_changed_retry(&self, other: &Message, since_ms: EpochMs) -> bool {
        // The history may lack keys, and has no content that would show an application's retry.
        let all_keys = other.keys.as_ref().filter(|_| !other.history_only);
        let has_keys =
            |keys: &String| self.keys.iter().all(|key| keys.split(' ').any(|it| it == key));
        if other.id == self.identity.id || !all_keys.map_or(self.client_renews_key, has_keys) {
            return false;
        } else if is_cancelled(other) {
            return ended_ms(other).is_none_or(|ended_ms| ended_ms >= since_ms);
        }
        let may_be_postponed = self.client_renews_key && other.due_ms > Some(self.identity.due_ms);
        other.state.is_held() && (self.is_overtaken || may_be_postponed)
    }

    fn is_changed_retry(&self, other: &Message, now_ms: EpochMs) -> bool {
        let Some(found) = identity(other) else { return false };
        // An application may also replace a message, by sending it again and cancelling the first.
        let is_later_send = found.content_hash.is_some() && found.born_ms > self.identity.born_ms;
        if !(self.client_renews_key || is_later_send) {
            return false;
        }
        let found = SendIdentity { key_hash: self.identity.key_hash, ..found };
        let is_changed = self.is_overtaken || is_cancelled(other) || found.is_postponed();
        let changed_ms = ended_ms(other).unwrap_or(now_ms);
        is_changed && classify(&self.identity, &found, changed_ms) != Retry::NotCancelled
    }
}

fn keys_of_retry(send: Send<'_>) -> Option<Vec<String>> {
    let [keys] = send.properties().find([name::KEYS]);
    let keys = keys?.split(|byte| *byte == b' ').filter(|key| !key.is_empty());
    let keys: Vec<_> = keys.take(MAX_KEYS).map(text).collect();
    (!keys.is_empty()).then_some(keys)
}

impl TimerService {
    /// Whether a possible retry was cancelled from `since_ms` on, or has been postponed.
    pub(super) async fn has_changed_retry(
        &self,
        peers: &mut FanOut,
        send: &KeyedSend,
        since_ms: EpochMs,
        lookups: &KeyLookups,
    ) -> Result<bool, String> {
        for key in &send.keys {
            let topic = &send.identity.topic;
            let lookup = Arc::clone(&lookups.entry((topic.clone(), key.clone())).or_default());
            let found = lookup.get_or_try_init(|| self.find_with_key(peers, topic, key)).await?;
            let Some(found) = found else { continue };
            let candidates: Vec<_> =
                found.iter().filter(|it| send.may_be_changed_retry(it, since_ms)).collect();
            if candidates.len() > MAX_CANCELS_PER_KEY {
                continue;
            }
            for summary in candidates {
                let detailed = self.with_details(peers, summary).await?;
                if send.is_changed_retry(&detailed, self.now_ms()) {
                    return Ok(true);
                }
            }
            return Ok(false);
        }
        // No key has few enough messages to compare.
        Ok(send.is_overtaken)
    }

    /// `None` if too many messages have the key.
    async fn find_with_key(
        &self,
        peers: &mut FanOut,
        topic: &str,
        key: &str,
    ) -> Result<Option<Vec<Message>>, String> {
        let topic = Some(topic.to_owned());
        let key = key.to_owned();
        let query = KeyQuery { topic: topic.clone(), key: key.clone(), tag: None, body: None };
        let request = Request::get(path::TIMERS).query(&query);
        let selector = Selector::Key { topic, key, tag: None, scope: TopicScope::All };
        let responses = self.ask_everywhere(peers, &request, &selector, false).await;
        if responses.errors.iter().any(|(_, problem)| problem.status() == StatusCode::CONFLICT) {
            return Ok(None);
        }
        let found = responses.merge().map_err(|problem| problem.detail)?.into_complete()?;
        let is_usable = !found.more && found.messages.len() <= MAX_MESSAGES_PER_KEY;
        Ok(is_usable.then_some(found.messages))
    }
}
