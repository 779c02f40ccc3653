//! How a change reaches the group, and when it is confirmed.
//!
//! The proxy that receives a cancel, replace or reschedule coordinates it. Every [`Kind`] of request
//! takes the steps of [`Coordinator::change`]:
//!
//! 1. **Ask the owners.** This proxy and its peers each run their part. The result is *partial* if a
//!    part has failed, or if no responding proxy owns a queue that may have a match.
//! 2. **Follow transfers.** Both owners can miss a message in transit, so they are asked again.
//! 3. **Extend to copies.** A retried send can leave a copy with another id, at any proxy.
//! 4. **Finalize.** Each message gets one outcome, and the change gets its [`Verdict`].
//! 5. **Repeat across a handover.** A queue that changes owners briefly has none. The repeats end in
//!    time for the request's [`Deadline`].
//!
//! A kind that is not [repeatable](Kind::is_repeatable) skips steps 2 and 5, and reports what they
//! would have settled as undecided. A peer that is asked runs only [`own_part`]. A lookup
//! takes steps 1 and 5, with [`Coordinator::read`].
//!
//! Concurrent requests can share these steps in a round. A round of cancels ([`CancelRounds`]) shares
//! only step 1, and returns the requests that need more to this path. A round of names shares
//! steps 1 to 4, and each of its requests takes step 5 on its own, in [`change_in_rounds`].
//!
//! The kinds are in `coordinator/`, except those of names (`names/rounds.rs`) and of selections
//! (`admin/handlers/confirm_step.rs`).

mod bulk_cancel;
mod by_id;
mod by_key;
mod cancel_rounds;
mod copies;
mod parts;
mod recall;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use tokio::time::sleep;

pub(crate) use self::bulk_cancel::BulkCancel;
pub(crate) use self::by_id::SelectorChange;
pub(crate) use self::by_key::{KeyedChange, RoundAccess};
pub(crate) use self::cancel_rounds::{CancelRounds, RoundOutcome};
pub(crate) use self::copies::CopyChange;
pub(crate) use self::recall::GroupRecall;
use crate::api::changes::{Outcome, Results};
use crate::api::client::Request;
use crate::api::problem::Problem;
use crate::api::{Merge, Merged};
use crate::peers::{Extent, FanOut, Peers, Responses};
use crate::util::deadline::Deadline;

const REPEAT_INTERVAL: Duration = Duration::from_millis(25);

/// A kind of change. It supplies its local step and its request to a peer.
pub(crate) trait Kind: Sized + Sync {
    type Part: ChangeResponse;

    /// False if it is no mistake that nothing matches, as for a filter.
    const EXPECTS_MATCH: bool = true;

    /// This proxy's part.
    fn run_here(&self) -> impl Future<Output = Result<Self::Part, Problem>> + Send;

    /// Makes the peer at this address run its part.
    fn request(&self, peer: &str) -> Request;

    /// `None` only if the parts already include the copies of their messages.
    fn copies(&self) -> Option<CopyChange<'_>>;

    /// Step 1. A kind that overrides it may first join a round, count, or choose among candidates.
    fn ask_owners(
        &self,
        peers: &mut FanOut,
    ) -> impl Future<Output = Result<Merged<Self::Part>, Problem>> + Send {
        async move { ask(peers, self).await.merge() }
    }

    /// The exchange of step 2.
    fn ask_again(
        &self,
        peers: &mut FanOut,
    ) -> impl Future<Output = Result<Merged<Self::Part>, Problem>> + Send {
        self.ask_owners(peers)
    }

    /// Drops the results that are unrelated to the request, before they are finalized.
    fn narrow(&self, _body: &mut Self::Part) -> Result<(), Problem> {
        Ok(())
    }

    /// Tests what the parts say apart from their [`Results`].
    fn is_decided(&self, _body: &Self::Part) -> bool {
        true
    }

    /// False if the owners must be asked only once.
    fn is_repeatable(&self) -> bool {
        true
    }

    /// Whether this result is the best possible one, even if it is not confirmed.
    fn is_final(&self, _body: &Self::Part) -> bool {
        false
    }
}

/// The response of one proxy, or the merged responses of several.
pub(crate) trait ChangeResponse: Merge + Send {
    /// One for each id, key or name in the request.
    fn results(&mut self) -> impl Iterator<Item = &mut Results>;

    /// Whether the result would differ if a journal that cannot be searched had a match.
    fn lacks_match(&mut self) -> bool {
        self.results().any(|it| !it.names_message())
    }

    /// Whether a message has left one proxy, and no other has reported on it.
    fn has_message_in_transit(&mut self) -> bool {
        self.results().any(|it| !it.transferred.is_empty())
    }

    /// Adds what the owners have reported when they were asked again in step 2.
    fn add_repeat(&mut self, mut repeat: Self) {
        for (first, second) in self.results().zip(repeat.results()) {
            first.add_retry(std::mem::take(second));
        }
    }
}

/// A request whose attempts run in rounds.
pub(crate) trait RoundRequest: Send {
    /// Joins a round, and keeps its result. Returns whether that is final.
    fn attempt(&mut self) -> impl Future<Output = bool> + Send;
}

/// The result of a change in the whole group.
pub(crate) struct Verdict<T> {
    pub(crate) merged: Merged<T>,
    /// Why a message that was not found may exist, although every owner has responded.
    pub(crate) unsearched: Option<String>,
    /// No match can have been missed, and each has its outcome.
    pub(crate) is_confirmed: bool,
}

/// Runs one request in the group.
pub(crate) struct Coordinator<'a> {
    peers: &'a mut FanOut,
    /// When the repeats end. Long or background work gets one when its first attempt has ended.
    deadline: Deadline,
}

impl<'a> Coordinator<'a> {
    /// Afterwards, `peers` skips the peers that were silent in the last attempt.
    pub(crate) fn new(peers: &'a mut FanOut) -> Self {
        Self { deadline: peers.deadline(), peers }
    }

    /// Fails if no proxy has a result.
    pub(crate) async fn change<K: Kind>(mut self, kind: &K) -> Result<Verdict<K::Part>, Problem> {
        self.attempt_until_final(kind).await
    }

    /// Steps 1 to 4 for a round. Step 5 is in [`change_in_rounds`].
    pub(crate) async fn change_once<K: Kind>(
        mut self,
        kind: &K,
    ) -> Result<Verdict<K::Part>, Problem> {
        self.attempt(kind).await
    }

    /// Runs a further change of the same request, which shares its one wait for a handover.
    async fn change_nested<K: Kind>(
        &mut self,
        peers: &mut FanOut,
        kind: &K,
    ) -> Result<Verdict<K::Part>, Problem> {
        let mut nested = Coordinator { peers, deadline: self.deadline };
        let result = nested.attempt_until_final(kind).await;
        self.deadline = nested.deadline;
        result
    }

    async fn attempt_until_final<K: Kind>(
        &mut self,
        kind: &K,
    ) -> Result<Verdict<K::Part>, Problem> {
        loop {
            let result = self.attempt(kind).await;
            let is_final = match &result {
                Ok(verdict) => verdict.is_confirmed || kind.is_final(&verdict.merged.body),
                Err(problem) => !is_unavailable(problem),
            };
            if is_final || !kind.is_repeatable() || !self.should_repeat().await {
                return result;
            }
        }
    }

    /// Steps 1 to 4.
    async fn attempt<K: Kind>(&mut self, kind: &K) -> Result<Verdict<K::Part>, Problem> {
        let mut merged = kind.ask_owners(self.peers).await?;
        self.follow_transfers(kind, &mut merged).await;
        if let Some(copies) = kind.copies() {
            // The copies wait for a handover on their own if the attempt cannot be repeated.
            let may_wait = !kind.is_repeatable() && !merged.is_partial();
            let originals = merged.body.results().flat_map(|it| &mut it.messages).collect();
            let missing = copies.extend(originals, self, may_wait).await;
            merged.add_missing(missing);
        }
        self.finalize(kind, merged)
    }

    /// Step 2. A transfer that is still unmatched afterwards becomes an undecided outcome.
    async fn follow_transfers<K: Kind>(&mut self, kind: &K, merged: &mut Merged<K::Part>) {
        merged.body.results().for_each(Results::match_transfers);
        let may_ask_again = self.peers.has_peers() && kind.is_repeatable() && !merged.is_partial();
        if !may_ask_again || !merged.body.has_message_in_transit() {
            return;
        }
        let Ok(repeat) = Box::pin(kind.ask_again(self.peers)).await else { return };
        let repeat = merged.add_missing(repeat);
        merged.body.add_repeat(repeat);
        if merged.is_partial() {
            return;
        }
        // Every owner has now responded twice, so a message that none of them knows is not pending.
        for results in merged.body.results().filter(|it| !it.transferred.is_empty()) {
            results.settle_departed(|store| self.peers.has_left(store));
            if self.peers.has_all_journals() {
                results.settle_taken_over();
            }
        }
    }

    /// Step 4.
    fn finalize<K: Kind>(
        &self,
        kind: &K,
        mut merged: Merged<K::Part>,
    ) -> Result<Verdict<K::Part>, Problem> {
        kind.narrow(&mut merged.body)?;
        merged.body.results().for_each(Results::finish);
        let lacks_match = K::EXPECTS_MATCH && merged.body.lacks_match();
        let unsearched = if lacks_match { self.peers.unsearched() } else { None };
        let has_all_owners = !merged.is_partial();
        let has_all_outcomes = !merged.body.results().any(|it| it.has(Outcome::Undecided));
        let is_confirmed = has_all_owners
            && has_all_outcomes
            && unsearched.is_none()
            && kind.is_decided(&merged.body);
        Ok(Verdict { merged, unsearched, is_confirmed })
    }

    /// Runs a request that changes nothing, and returns the responses of its last attempt.
    pub(crate) async fn read<T: Merge, F: Future<Output = Result<T, Problem>>>(
        mut self,
        request: &Request,
        local: impl Fn() -> F,
    ) -> Responses<T> {
        loop {
            let all = self.peers.gather(request, local()).await;
            let problems = || all.errors.iter().map(|(_, it)| it);
            let has_found = !all.bodies.is_empty() || problems().any(Problem::is_preview);
            let is_final = match problems().find(|it| !it.is_not_found() && !it.is_preview()) {
                Some(failure) => all.bodies.is_empty() && !is_unavailable(failure),
                None => {
                    all.unanswered.is_empty() && (has_found || self.peers.unsearched().is_none())
                }
            };
            if is_final || !self.should_repeat().await {
                return all;
            }
        }
    }

    /// Step 5. Pauses and returns true if another attempt may succeed.
    async fn should_repeat(&mut self) -> bool {
        self.deadline = self.deadline.or_from_now();
        if !self.peers.may_repeat(REPEAT_INTERVAL, self.deadline) {
            return false;
        }
        sleep(REPEAT_INTERVAL).await;
        self.peers.forget_silent_peers();
        true
    }
}

/// Step 5 for a request in a round. It joins another round, so that it delays no other request.
pub(crate) async fn change_in_rounds(
    peers: &Arc<Peers>,
    request: &mut impl RoundRequest,
    deadline: Deadline,
) {
    if request.attempt().await {
        return;
    }
    // Boxed, to keep the future of every request small.
    Box::pin(async move {
        let mut peers = peers.fan_out().for_messages(Extent::Names).until(deadline);
        let mut coordinator = Coordinator::new(&mut peers);
        while coordinator.should_repeat().await && !request.attempt().await {}
    })
    .await;
}

/// One exchange: runs the part of this proxy and those of its peers, concurrently.
pub(crate) async fn ask<K: Kind>(peers: &mut FanOut, kind: &K) -> Responses<K::Part> {
    peers.gather_each(|peer| kind.request(peer), Box::pin(kind.run_here())).await
}

/// The response to the proxy that coordinates the change.
pub(crate) async fn own_part<K: Kind>(kind: &K) -> Result<K::Part, Problem> {
    let mut part = Box::pin(kind.run_here()).await?;
    part.results().for_each(Results::match_transfers);
    Ok(part)
}

fn is_unavailable(problem: &Problem) -> bool {
    problem.status() == StatusCode::SERVICE_UNAVAILABLE
}
