//! Lets a change find a waiting retry by the id that its consumer has logged, as a lookup does.
//!
//! That id also belongs to the original message. If a proxy knows the original, the change is for
//! that message: its sender must learn that it was delivered, and must not stop a group's retries.
//! The history may have lost the original, so a cancel must also name the retry's topic.

use std::collections::BTreeSet;

use super::AdminServices;
use super::extract::ApiCall;
use super::messages::{by_id, find};
use crate::api::changes::{Changed, MessageResult, Outcome};
use crate::api::client::Request;
use crate::api::messages::Message;
use crate::api::path;
use crate::api::problem::Problem;
use crate::api::series::first_names;
use crate::intercept::hold::RETRY_KEY_INFIX;
use crate::remoting::send::is_retry_topic;
use crate::timers::{Selector, TimerError};

pub(super) struct RetryFallback {
    logged_id: String,
    selector: Selector,
    lookup: Request,
    call: ApiCall,
}

impl RetryFallback {
    /// `None` if the selector cannot match a retry. `lookup` gives the peers the same selector.
    pub(super) fn new(
        api: &AdminServices,
        logged_id: &str,
        selector: &Selector,
        call: &ApiCall,
        lookup: impl FnOnce() -> Request,
    ) -> Option<Self> {
        if !may_match_retry(api, selector) {
            return None;
        }
        let logged_id = logged_id.to_owned();
        Some(Self { logged_id, selector: selector.clone(), lookup: lookup(), call: call.clone() })
    }

    /// Whether the request names a retry topic, and has only found the delivered original. The
    /// history matches a unique key in any topic.
    pub(super) fn has_missed_retry(&self, changed: &Changed) -> bool {
        let topic = self.selector.topic.as_deref().unwrap_or_default();
        let is_delivered = |it: &MessageResult| it.outcome == Outcome::Delivered;
        is_retry_topic(topic.as_bytes()) && changed.results.messages.iter().all(is_delivered)
    }

    async fn find_retries(&self, api: &AdminServices) -> Result<Vec<Message>, Problem> {
        let mut call = self.call.clone();
        call.request = self.lookup.clone();
        let mut messages = find(api, &self.selector, None, call).await?.0.body.messages;
        messages.retain(|it| it.topic.as_ref().is_some_and(|it| is_retry_topic(it.as_bytes())));
        Ok(messages)
    }

    /// Whether the logged id is the unique key of the retry's original. The mark of an offset id
    /// does not include the broker.
    fn has_unique_key(&self, retry: &Message) -> bool {
        let parts = retry.unique_key.as_deref().and_then(|it| it.rsplit_once(RETRY_KEY_INFIX));
        parts.is_some_and(|(original, _)| original == self.logged_id)
    }

    /// Selects the waiting retry. Without one, selects the latest, so that its state is reported.
    pub(super) async fn select_retry(&self, api: &AdminServices) -> Result<SelectedRetry, Problem> {
        let (retries, by_offset): (Vec<_>, Vec<_>) =
            self.find_retries(api).await?.into_iter().partition(|it| self.has_unique_key(it));
        let candidates = describe_waiting(&by_offset);
        if retries.is_empty() && !candidates.is_empty() {
            return Err(Problem::conflict(format!(
                "an offset id can match the retry of another broker's message. Nothing was \
                 changed: check the match with `find`, and give its id: {}",
                first_names(candidates.iter())
            )));
        }
        let waiting = describe_waiting(&retries);
        if waiting.len() > 1 {
            return Err(Problem::conflict(format!(
                "several retries of this message are waiting: {}. Nothing was changed: give the \
                 id of one",
                first_names(waiting.iter())
            )));
        }
        let latest = retries.iter().max_by_key(|it| (it.state.is_held(), it.accepted.clone()));
        let retry = latest.ok_or(TimerError::NotFound)?;
        let mut call = self.call.clone();
        call.request = call.request.with_path(&path::of_message(&retry.id));
        let selector = by_id(api, &retry.id, &call)?;
        Ok(SelectedRetry { selector, call, topic: retry.topic.clone().unwrap_or_default() })
    }

    /// Adds the ids of waiting retries to the result of their delivered original.
    pub(super) async fn mention_retries(&self, api: &AdminServices, changed: &mut Changed) {
        let mut results = changed.results.messages.iter_mut();
        let Some(original) = results.find(|it| it.outcome == Outcome::Delivered) else { return };
        // The outcome holds even if the lookup fails.
        let mut retries = self.find_retries(api).await.unwrap_or_default();
        retries.retain(|it| self.has_unique_key(it));
        let waiting = describe_waiting(&retries);
        if !waiting.is_empty() {
            let retries = first_names(waiting.iter());
            let reason = format!("to change a waiting retry of it, give that id: {retries}");
            add_reason(&mut original.why, reason);
        }
    }
}

/// The retry that a change applies to, and the request for it.
pub(super) struct SelectedRetry {
    pub(super) selector: Selector,
    pub(super) call: ApiCall,
    topic: String,
}

impl SelectedRetry {
    pub(super) fn explain(&self, changed: &mut Changed) {
        for result in &mut changed.results.messages {
            add_reason(&mut result.why, format!("this is the message's retry in {}", self.topic));
        }
    }
}

pub(super) fn may_match_retry(api: &AdminServices, selector: &Selector) -> bool {
    api.status.settings.retry_delays.is_enabled() && !selector.retries().is_empty()
}

fn describe_waiting(retries: &[Message]) -> Vec<String> {
    let waiting = retries.iter().filter(|it| it.state.is_held());
    let describe = |it: &Message| format!("{} in {}", it.id, it.topic.as_deref().unwrap_or("?"));
    // A retry can match by more than one of its marks.
    Vec::from_iter(BTreeSet::from_iter(waiting.map(describe)))
}

fn add_reason(why: &mut Option<String>, reason: String) {
    *why = match why.take() {
        Some(earlier) => Some(format!("{earlier}; {reason}")),
        None => Some(reason),
    };
}
