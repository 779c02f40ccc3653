//! Reaches copies at peers of releases 0.1.0 and 0.2.0 (format 3), with lookups and changes by id.

use std::future::{Ready, ready};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use tokio::time::Instant;

use super::content_hash;
use super::everywhere::CopyStage;
use crate::api::changes::{Changed, MessageResult, Reschedule, Time};
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::messages::{IdQuery, KeyQuery, MatchedBy, Message, MessageState, Messages};
use crate::api::path;
use crate::api::problem::Problem;
use crate::clock::EpochMs;
use crate::config::times::parse_time;
use crate::remoting::message_id;
use crate::remoting::properties::Properties;
use crate::timers::TimerError;

const NO_UNIQUE_KEY: &str = "its unique key is not known, so a peer of an earlier release cannot \
    be checked for copies; repeat the request with the unique key";
const OUT_OF_TIME: &str = "a peer of an earlier release could not be checked for copies in time; \
    repeat the request with fewer messages, or with their unique keys";

impl CopyStage<'_> {
    /// Looks up the message to fill in `result.send`, which older peers do not report.
    pub(crate) async fn identify_at_older_peer(&mut self, name: &str, result: &mut MessageResult) {
        let Some(id) = message_id::decode(name).filter(|_| self.peers.has_peers()) else { return };
        if Instant::now() >= self.deadline {
            return result.set_unconfirmed(OUT_OF_TIME);
        }
        let found = match self.find_at_peers(&message_id::short(id)).await {
            Some(found) if found.by != Some(MatchedBy::Id) => return,
            found => found.unwrap_or_default().messages,
        };
        match found.iter().filter_map(identity).find(|it| it.unique_key.is_some()) {
            Some(send) => result.send = Some(Box::new(send)),
            None => result.set_unconfirmed(NO_UNIQUE_KEY),
        }
    }

    async fn find_at_peers(&mut self, id: &str) -> Option<Messages> {
        let request = Request::get(&path::of_message(id)).query(&IdQuery { body: Some(true) });
        Some(self.peers.gather(&request, not_here::<Messages>()).await.merge().ok()?.body)
    }

    /// Changes the copies of `send` at the `older` peers, and returns their results.
    pub(super) async fn change_at_older_peers(
        &mut self,
        older: &[String],
        send: &SendIdentity,
        due_ms: Option<EpochMs>,
    ) -> Vec<MessageResult> {
        let Some(key) = send.unique_key.clone() else {
            return vec![MessageResult::undecided(NO_UNIQUE_KEY)];
        };
        if Instant::now() >= self.deadline {
            return vec![MessageResult::undecided(OUT_OF_TIME)];
        }
        let topic = Some(send.topic.clone());
        let query = KeyQuery { topic, key: key.clone(), tag: None, body: Some(true) };
        let request = Request::get(path::TIMERS).query(&query);
        let mut found = self.peers.gather(&request, ready(Ok(Messages::default()))).await;
        found.bodies.retain(|(peer, _)| older.contains(peer));
        found.errors.retain(|(peer, _)| older.contains(peer));
        found.bodies.insert(0, (String::new(), Messages::default()));
        let messages = self.body_of(found.merge()).unwrap_or_default().messages;
        let mut results = Vec::new();
        for message in messages.iter().filter(|it| it.state != MessageState::Transferred) {
            let Some(mut other) = identity(message) else { continue };
            // The history does not show the key, but the lookup has matched it.
            other.key_hash = other.key_hash.or(send.key_hash);
            if !send.may_be_same_send(&other) || send.is_same_message(&other) {
                continue;
            }
            // For a completed message, the request only gets its outcome.
            let own = match send.is_proven_copy(&other) || !message.state.is_held() {
                true => self.change_by_id(&message.id, due_ms).await,
                false => vec![MessageResult { id: message.id.clone(), ..MessageResult::default() }],
            };
            results.extend(own.into_iter().filter_map(|it| send.result_of_copy(&other, it)));
        }
        results
    }

    async fn change_by_id(&mut self, id: &str, due_ms: Option<EpochMs>) -> Vec<MessageResult> {
        let request = match due_ms {
            None => Request::new(Method::DELETE, &path::of_message(id)),
            Some(due_ms) => {
                // An absolute time could be in the past when it arrives.
                let delay_ms = due_ms.saturating_sub(self.timers.now_ms()).max(0);
                let body = Reschedule { due: Time::Text(format!("{delay_ms}ms")) };
                Request::new(Method::PATCH, &path::of_message(id)).json(&body)
            }
        };
        let changed = self.peers.gather(&request, not_here::<Changed>()).await.merge();
        let results = self.body_of(changed).map(|it| it.results.messages).unwrap_or_default();
        if results.is_empty() {
            let why = Some("its proxy gave no result; use the unique key".to_owned());
            return vec![MessageResult { id: id.to_owned(), why, ..MessageResult::default() }];
        }
        results
    }
}

fn not_here<T>() -> Ready<Result<T, Problem>> {
    ready(Err(TimerError::NotFound.into()))
}

pub(super) fn identity(message: &Message) -> Option<SendIdentity> {
    let mut send = SendIdentity {
        id: message.id.clone(),
        topic: message.topic.clone()?,
        accepted_ms: parse_time(message.accepted.as_deref()?, 0).ok()?,
        due_ms: message.due_ms?,
        content_hash: hash_of_message(message),
        born_ms: message.born_ms,
        ..SendIdentity::default()
    };
    if let Some(key) = &message.unique_key {
        send.set_unique_key(key.as_bytes());
    }
    if let Some(properties) = &message.properties {
        let entries: Vec<_> = properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        send.set_requested_delay(Properties::new(&Properties::new(&[]).with_entries(&entries)));
    }
    Some(send)
}

/// `None` if the lookup has returned no body.
fn hash_of_message(message: &Message) -> Option<u64> {
    let properties = message.properties.as_ref()?;
    let body = match &message.body {
        Some(text) => text.as_bytes().to_vec(),
        None => STANDARD.decode(message.body_base64.as_ref()?).ok()?,
    };
    Some(content_hash(&body, |name| properties.get(name).cloned()))
}
