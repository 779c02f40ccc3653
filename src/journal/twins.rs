//! Cancels unjournaled messages whose retry has been cancelled at another proxy.
//!
//! A crash can leave a send on disk without a response. Its producer sends it again, to another
//! proxy. While this one is down, a standby responds for it, but cannot know about that message.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;

use super::context::JournalContext;
use crate::api::client::Request;
use crate::api::messages::{KeyQuery, Message, MessageState, Messages};
use crate::api::path;
use crate::config::times::parse_time;
use crate::store::{Completion, Found, Hold, Identity};
use crate::timers::text;

/// Far more than can be in flight at a crash.
const MAX_MESSAGES: usize = 5_000;
const CONCURRENT_LOOKUPS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);
/// A broker checks a transaction back for about 15 minutes.
const RETRY_WINDOW_MS: u64 = 20 * 60_000;

/// Asks the peers that respond about the newest messages of an earlier process.
pub(super) async fn cancel_twins(context: &JournalContext, mut kept: Vec<Found>) {
    let recovered_end = context.store().recovered_end();
    kept.retain(|it| Some(it.lsn) < recovered_end && !it.held.hold.unique_key.is_empty());
    kept.sort_unstable_by_key(|it| std::cmp::Reverse(it.lsn));
    kept.truncate(MAX_MESSAGES);
    let check = |found: Found| async move {
        let hold = &found.held.hold;
        let (topic, key) = (Some(text(&hold.lane.topic)), text(&hold.unique_key));
        let request =
            Request::get(path::TIMERS).query(&KeyQuery { topic, key, tag: None, body: None });
        let responses = context.parts.peers.fan_out().send(|_| request.clone()).await;
        let messages = responses.iter().filter_map(|(_, it)| it.json::<Messages>().ok());
        if messages.flat_map(|it| it.messages).any(|it| is_cancelled_retry(&it, hold)) {
            let identity = Identity::of(&found.held);
            let (_, record) = identity.completion(Completion::Cancelled, context.wall_ms());
            // After a failure of the store, nothing is delivered anyway.
            drop(context.store().discard(&found, record).await);
            tracing::info!(id = found.held.id.0, "cancelled a message whose retry was cancelled");
        }
    };
    let all = iter(kept).for_each_concurrent(CONCURRENT_LOOKUPS, check);
    if tokio::time::timeout(TIMEOUT, all).await.is_err() {
        tracing::warn!("the peers were too slow to check all unjournaled messages for cancels");
    }
}

/// A retry is accepted later, and has the same due time or the same delay.
fn is_cancelled_retry(other: &Message, hold: &Hold) -> bool {
    let accepted_ms = other.accepted.as_deref().and_then(|it| parse_time(it, 0).ok());
    let Some((accepted_ms, due_ms)) = accepted_ms.zip(other.due_ms) else { return false };
    let later_ms = accepted_ms.saturating_sub(hold.accepted_ms);
    let has_same_delay = due_ms.saturating_sub(hold.due_ms) == later_ms;
    other.state == MessageState::Cancelled
        && (due_ms == hold.due_ms || has_same_delay)
        && later_ms.unsigned_abs() <= RETRY_WINDOW_MS
}
