//! A cancel or reschedule by key or name. Its limit on the number of messages applies to the whole
//! group, so the proxies count their matches first, unless only one of them has any.

use std::sync::Arc;

use super::{CancelRounds, Coordinator, CopyChange, Kind, SelectorChange, ask};
use crate::api::cancel_steps::CancelStep;
use crate::api::changes::{ChangeByKeyQuery, ChangeQuery, Changed, Results};
use crate::api::client::Request;
use crate::api::messages::{MatchedBy, Messages};
use crate::api::problem::Problem;
use crate::api::{Merged, path};
use crate::net::fence::FenceToken;
use crate::peers::{FanOut, Responses};
use crate::timers::{Operation, TimerError, check_count};

/// What a request needs to join a round of cancels.
pub(crate) struct RoundAccess<'a> {
    pub(crate) rounds: &'a Arc<CancelRounds>,
    /// For the peers.
    pub(crate) token: Option<&'a str>,
    pub(crate) fence: &'a FenceToken,
}

pub(crate) struct KeyedChange<'a> {
    change: SelectorChange<'a>,
    query: &'a ChangeQuery,
    round: Option<RoundAccess<'a>>,
    /// The matches of each proxy, once `expect` has been checked for the group.
    counted: Option<Responses<Messages>>,
}

impl<'a> KeyedChange<'a> {
    pub(crate) fn new(
        change: SelectorChange<'a>,
        query: &'a ChangeQuery,
        round: Option<RoundAccess<'a>>,
    ) -> Self {
        Self { change, query, round, counted: None }
    }

    /// Fails if the request has `expect`, and the group has another number of matches. Each proxy
    /// then changes its matches only if their number is still the same.
    pub(crate) async fn check_expected(&mut self, peers: &mut FanOut) -> Result<(), Problem> {
        // A lone proxy counts during the change. That is too late for a name, whose transactions are
        // voided before.
        let must_count_first = peers.has_peers() || matches!(self.query, ChangeQuery::Name(_));
        if self.query.expected().is_none() || !must_count_first {
            return Ok(());
        }
        let (this, request) = (&*self, self.count_request());
        let found = Box::pin(Coordinator::new(peers).read(&request, || this.count_here())).await;
        if let Err(mismatch) = check_count(total(&found), self.query.expected()) {
            let has_failed = found.errors.iter().any(|(_, it)| !it.is_not_found());
            return Err(if has_failed { found.into_problem() } else { mismatch.into() });
        }
        self.counted = Some(found);
        Ok(())
    }

    /// Fails if the group has more matches than a request without `expect` may change.
    async fn check_limit(&self, peers: &mut FanOut) -> Result<(), Problem> {
        let found = peers.gather(&self.count_request(), self.count_here()).await;
        Ok(check_count(total(&found), None)?)
    }

    fn count_request(&self) -> Request {
        Request::get(path::TIMERS).query(&self.query.expecting(None))
    }

    async fn count_here(&self) -> Result<Messages, Problem> {
        let timers = self.change.timers;
        let (_, found) = timers.find(self.change.selector).await?;
        let messages = found.iter().map(|it| it.describe(timers.now_ms())).collect();
        Ok(Messages { messages, ..Messages::default() })
    }

    /// The number of matches that the peer at this address must have, or this proxy for `None`.
    fn expected_at(&self, peer: Option<&str>) -> Option<usize> {
        match &self.counted {
            Some(found) => Some(found.of(peer).map_or(0, held)),
            None => self.query.expected(),
        }
    }

    /// The only proxy with pending matches can check the limit alone. That saves the exchange of
    /// the count, which also reads the key's history. `None`: all must count first.
    async fn ask_sole_owner(&self, peers: &mut FanOut) -> Option<Responses<Changed>> {
        let SelectorChange { timers, selector, operation, .. } = self.change;
        let scope = peers.own_scope();
        let matches = timers.select(selector, None).await;
        let is_pending = matches.as_ref().is_ok_and(|it| it.may_have_pending());
        if matches!(matches, Err(TimerError::UnexpectedCount(_)))
            || !(is_pending || peers.may_delegate())
        {
            return None;
        }
        let request = |may_delegate: bool| {
            self.request_expecting(if is_pending || !may_delegate { Some(0) } else { None })
        };
        let remote = peers.ask_after_search(scope.as_ref(), request).await;
        if !remote.errors.iter().all(|(_, problem)| problem.is_not_found()) {
            return None;
        }
        let execute = async { Ok(timers.execute(selector, matches?, operation).await?) };
        let all = remote.with_local(execute.await);
        if scope.is_some_and(|it| it.has_missed()) { None } else { Some(all) }
    }

    fn request_expecting(&self, expect: Option<usize>) -> Request {
        self.change.request.clone().query(&self.query.expecting(expect))
    }

    /// `None`: the request must run alone.
    async fn cancel_in_round(&self, peers: &mut FanOut) -> Option<Results> {
        let ChangeQuery::Key(ChangeByKeyQuery { topic, key, tag: None, expect: None }) = self.query
        else {
            return None;
        };
        let Operation::Cancel(actor) = self.change.operation else { return None };
        let RoundAccess { rounds, token, fence } = *self.round.as_ref()?;
        let step = CancelStep::Key { topic: topic.clone(), key: key.clone() };
        let token = token.map(str::to_owned);
        rounds.join(step, actor.clone(), token, fence.clone()).await?.into_results(peers)
    }
}

impl Kind for KeyedChange<'_> {
    type Part = Changed;

    async fn run_here(&self) -> Result<Changed, Problem> {
        let SelectorChange { timers, selector, operation, .. } = self.change;
        Ok(timers.change(selector, operation, self.expected_at(None)).await?)
    }

    fn request(&self, peer: &str) -> Request {
        self.request_expecting(self.expected_at(Some(peer)))
    }

    /// Copies have the keys and the tag of their original.
    fn copies(&self) -> Option<CopyChange<'_>> {
        None
    }

    async fn ask_owners(&self, peers: &mut FanOut) -> Result<Merged<Changed>, Problem> {
        if let Some(results) = self.cancel_in_round(peers).await {
            return Ok(Merged::complete(Changed::new(MatchedBy::Key, results)));
        }
        if peers.has_peers() && self.counted.is_none() {
            if let Some(all) = Box::pin(self.ask_sole_owner(peers)).await {
                return all.merge();
            }
            Box::pin(self.check_limit(peers)).await?;
        }
        Box::pin(ask(peers, self)).await.merge()
    }

    /// The limit has been checked, and some messages are changed already.
    async fn ask_again(&self, peers: &mut FanOut) -> Result<Merged<Changed>, Problem> {
        ask(peers, self).await.merge()
    }

    fn narrow(&self, changed: &mut Changed) -> Result<(), Problem> {
        if matches!(self.query, ChangeQuery::Name(_)) {
            changed.results.drop_earlier_deliveries();
        }
        self.change.narrow(changed)
    }

    fn is_decided(&self, changed: &Changed) -> bool {
        self.change.is_decided(changed)
    }

    /// A second attempt would find fewer messages than expected.
    fn is_repeatable(&self) -> bool {
        self.query.expected().is_none()
    }

    fn is_final(&self, changed: &Changed) -> bool {
        self.change.is_final(changed)
    }
}

fn held(found: &Messages) -> usize {
    found.messages.iter().filter(|it| it.state.is_held()).count()
}

fn total(found: &Responses<Messages>) -> usize {
    found.bodies.iter().map(|(_, it)| held(it)).sum()
}
