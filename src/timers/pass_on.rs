//! Repeats the cancels that a takeover has undone, at the new owner of their messages.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use tokio::time::{Instant, sleep};

use super::TimerService;
use super::topic_scope::TopicScope;
use crate::api::changes::{NameResult, Outcome};
use crate::api::client::Request;
use crate::api::path;
use crate::peers::{Extent, Peers};
use crate::remoting::message_id;
use crate::store::TimerId;

/// Few enough for a peer to respond within the short timeout.
const IDS_PER_REQUEST: usize = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for the new owner to load its messages.
const TIMEOUT: Duration = Duration::from_secs(300);

impl TimerService {
    /// Returns when each cancel has a result, or after [`TIMEOUT`].
    pub(crate) async fn pass_on_cancels(&self, peers: &Arc<Peers>, ids: Vec<TimerId>) {
        let deadline = Instant::now() + TIMEOUT;
        // Any other id may name a different message at a peer.
        let unique = ids.into_iter().filter(|id| id.is_unique());
        let mut names: Vec<_> = unique.map(|id| message_id::short(id.0)).collect();
        while !names.is_empty() {
            let mut open = Vec::new();
            for names in names.chunks(IDS_PER_REQUEST) {
                open.extend(self.cancel_everywhere(peers, names).await);
            }
            names = open;
            if !names.is_empty() && Instant::now() >= deadline {
                let messages = names.len();
                return tracing::warn!(
                    messages,
                    "cannot pass cancels on to the journal's new owner"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the names that have no result.
    async fn cancel_everywhere(&self, peers: &Arc<Peers>, names: &[String]) -> Vec<String> {
        let lines: Vec<_> = names.iter().map(String::as_str).collect();
        let request = Request::new(Method::POST, path::BULK_CANCEL).body(lines.join("\n"));
        // A handback may bring the messages back first.
        let local = || async { Ok(self.cancel_all(None, &lines, false, &TopicScope::All).await?) };
        let Ok(merged) = peers.fan_out().for_messages(Extent::Names).change(&request, local).await
        else {
            return names.to_vec();
        };
        let is_open = |it: &NameResult| {
            it.results.worst().is_none_or(|result| result.outcome == Outcome::Undecided)
        };
        let open = names.iter().zip(&merged.body.0).filter(|(_, result)| is_open(result));
        open.map(|(name, _)| name.clone()).collect()
    }
}
