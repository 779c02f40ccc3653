//! Extends a cancel or reschedule to the copies of its messages, at this proxy and at its peers.
//!
//! Only a message's owner knows what its copies have in common, so this is a second stage. Each
//! message then has the worst outcome of its copies.

use std::collections::HashMap;

use hyper::Method;

use crate::api::changes::{BulkResults, LineResult, MessageResult, Outcome};
use crate::api::client::Request;
use crate::api::copies::{ChangeCopies, SendIdentity};
use crate::api::{Merged, path};
use crate::peers::FanOut;
use crate::timers::resolve::Operation;
use crate::timers::{MAX_MESSAGES, MAX_UNCONFIRMED, TimerService};

/// The second stage of one request.
pub(crate) struct CopyStage<'a> {
    timers: &'a TimerService,
    peers: &'a mut FanOut,
    operation: Operation<'a>,
    /// The proxies that gave no result.
    missing: Merged<()>,
}

impl<'a> CopyStage<'a> {
    pub(crate) fn new(
        timers: &'a TimerService,
        peers: &'a mut FanOut,
        operation: Operation<'a>,
    ) -> Self {
        Self { timers, peers, operation, missing: Merged::complete(()) }
    }

    /// `originals` are results of the first stage. Returns the proxies that gave no result, and so
    /// may still hold a copy.
    pub(crate) async fn extend(mut self, originals: Vec<&mut MessageResult>) -> Merged<()> {
        let mut known = HashMap::new();
        let mut sends = Vec::new();
        let mut results = Vec::new();
        for result in originals {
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
        let mut merged = self.peers.gather(&request, local()).await.merge();
        if merged.as_mut().is_ok_and(has_unmatched_transfer) {
            merged = self.peers.change(&request, local).await;
        }
        let mut all = match merged {
            Ok(merged) => self.missing.add_missing(merged).0,
            Err(problem) => {
                let problems = vec![format!("cannot check for copies: {problem}")];
                self.missing.add_missing(Merged { problems, ..Merged::complete(()) });
                Vec::new()
            }
        };
        all.resize_with(sends.len(), LineResult::default);
        all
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
