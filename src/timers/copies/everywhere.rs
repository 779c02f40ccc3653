//! Extends a cancel or reschedule to the copies of its messages, at this proxy and at its peers.
//!
//! Only a message's owner knows what its copies have in common, so this is a second stage. Each
//! message then has the worst outcome of its copies.

use std::collections::HashMap;

use hyper::Method;
use tokio::time::Instant;

use crate::api::changes::{BulkResults, LineResult, MessageResult, Outcome};
use crate::api::client::Request;
use crate::api::copies::{ChangeCopies, SendIdentity};
use crate::api::problem::Problem;
use crate::api::{Merged, path};
use crate::peers::FanOut;
use crate::timers::resolve::Operation;
use crate::timers::{BULK_TIMEOUT, MAX_MESSAGES, MAX_UNCONFIRMED, TimerService};

/// The results of the first stage that need a second one, each with the id that selected it.
pub(crate) type Originals<'a> = Vec<(String, &'a mut MessageResult)>;

/// The second stage of one request.
pub(crate) struct CopyStage<'a> {
    pub(super) timers: &'a TimerService,
    pub(super) peers: &'a mut FanOut,
    pub(super) operation: Operation<'a>,
    /// Limits the requests to older peers, which take one message at a time.
    pub(super) deadline: Instant,
    /// The proxies that gave no result.
    pub(super) missing: Merged<()>,
}

impl<'a> CopyStage<'a> {
    pub(crate) fn new(
        timers: &'a TimerService,
        peers: &'a mut FanOut,
        operation: Operation<'a>,
    ) -> Self {
        let missing = Merged::complete(());
        Self { timers, peers, operation, deadline: Instant::now() + BULK_TIMEOUT.get(), missing }
    }

    /// Returns the proxies that gave no result, and so may still hold a copy.
    pub(crate) async fn extend(mut self, mut originals: Originals<'_>) -> Merged<()> {
        for (name, result) in originals.iter_mut().filter(|(_, it)| it.send.is_none()) {
            self.identify_at_older_peer(name, result).await;
        }
        let mut known = HashMap::new();
        let mut sends = Vec::new();
        let mut results = Vec::new();
        for (_, result) in originals {
            if let Some(send) = result.send.take().filter(|it| it.key_hash.is_some()) {
                known.insert((result.id.clone(), result.accepted_ms), result.clone());
                sends.push(*send);
                results.push(result);
            }
        }
        for (sends, results) in sends.chunks(MAX_MESSAGES).zip(results.chunks_mut(MAX_MESSAGES)) {
            for (result, copies) in results.iter_mut().zip(self.change(sends).await) {
                include_copies(result, copies, &known);
            }
        }
        self.missing
    }

    /// The results for the copies of each of `sends`.
    async fn change(&mut self, sends: &[SendIdentity]) -> Vec<LineResult> {
        // A relative time is a little different at each proxy, so the owner's is used.
        let owners_due_ms = sends.iter().find_map(|it| it.new_due_ms);
        let due_ms = self.operation.new_due_ms().map(|own_ms| owners_due_ms.unwrap_or(own_ms));
        let without_key = |it: &SendIdentity| SendIdentity { unique_key: None, ..it.clone() };
        let body = ChangeCopies { due_ms, of: sends.iter().map(without_key).collect() };
        let request = Request::new(Method::POST, path::COPIES).json(&body);
        let (timers, actor) = (self.timers, self.operation.actor());
        let local = || async { Ok(timers.change_copies(&body, &actor).await?) };
        let responses = self.peers.gather(&request, local()).await;
        let unsupported = responses.errors.iter().filter(|(_, it)| it.is_not_found());
        let older: Vec<_> = unsupported.map(|(peer, _)| peer.clone()).collect();
        let mut merged = responses.merge();
        if merged.as_mut().is_ok_and(has_unmatched_transfer) {
            merged = self.peers.change(&request, local).await;
        }
        let mut all = self.body_of(merged).map_or_else(Vec::new, |it| it.0);
        all.resize_with(sends.len(), LineResult::default);
        if !older.is_empty() {
            for (send, LineResult { results, .. }) in sends.iter().zip(&mut all) {
                results.messages.extend(self.change_at_older_peers(&older, send, due_ms).await);
            }
        }
        all
    }

    /// Unwraps the response, and records the proxies that gave no result.
    pub(super) fn body_of<T>(&mut self, response: Result<Merged<T>, Problem>) -> Option<T> {
        match response {
            Ok(merged) => Some(self.missing.add_missing(merged)),
            Err(problem) => {
                let problems = vec![format!("cannot check for copies: {problem}")];
                self.missing.add_missing(Merged { problems, ..Merged::complete(()) });
                None
            }
        }
    }
}

fn has_unmatched_transfer(merged: &mut Merged<BulkResults>) -> bool {
    merged.body.0.iter_mut().any(|it| {
        it.results.match_transfers();
        !it.results.transferred.is_empty()
    })
}

/// Merges the copies' results into `original`. A decided result from the first stage, in `known`,
/// takes precedence over the second stage's.
fn include_copies(
    original: &mut MessageResult,
    LineResult { results: mut copies, many }: LineResult,
    known: &HashMap<(String, Option<i64>), MessageResult>,
) {
    if many {
        original.set_unconfirmed(&format!(
            "it was changed, but more than {MAX_UNCONFIRMED} other messages have its unique key \
             and delay, and were not; change them by topic and key"
        ));
    }
    if copies.is_empty() {
        return;
    }
    // A former owner may know the original by another id.
    copies
        .transferred
        .retain(|it| it.accepted_ms.is_none_or(|ms| Some(ms) != original.accepted_ms));
    copies.match_transfers();
    copies.finish();
    for copy in &copies.messages {
        let first = known.get(&(copy.id.clone(), copy.accepted_ms));
        let copy = first.filter(|it| it.outcome != Outcome::Undecided).unwrap_or(copy);
        original.include_copy(copy);
    }
}
