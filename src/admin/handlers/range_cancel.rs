//! Cancels a topic's messages by due time, at all proxies.

use axum::extract::State;
use axum::http::StatusCode;

use super::changes::{change_by_key, extend_to_copies, finish, has_no_message_id};
use super::extract::ApiCall;
use super::overrides::unknown_topic;
use super::selection_parser::parse_selection;
use super::{AdminServices, Api, Reply};
use crate::api::Merged;
use crate::api::changes::{CancelRangeQuery, Changed, MessageResult, Outcome};
use crate::api::problem::Preview;
use crate::api::selection::SelectionQuery;
use crate::peers::{Extent, Responses};
use crate::store::Filter;
use crate::timers::{Operation, RangeCancel};

/// Added to a preview's token if a peer did not respond. It matches no proxy's own token.
const MISSING_TOKEN: &str = "0000000000000000";

/// A cancel by key or name has the same route.
pub(crate) async fn cancel(State(api): Api, call: ApiCall) -> Reply<Changed> {
    if !call.has_key_or_name() && (call.has_param("from") || call.has_param("to")) {
        call.check_is_operator("cancel by due time")?;
        return Box::pin(cancel_range(&api, call)).await;
    }
    let actor = call.actor.clone();
    change_by_key(&api, Operation::Cancel(&actor), call).await
}

async fn cancel_range(api: &AdminServices, mut call: ApiCall) -> Reply<Changed> {
    let query: CancelRangeQuery = call.query()?;
    let CancelRangeQuery { topic, from, to, .. } = query.clone();
    let range = SelectionQuery::of_range(Some(topic), from, to);
    let filter = parse_selection(&range, api.timers.now_ms())?.filter;
    let mut all = run_exchanges(api, &mut call, query.clone(), &filter).await;
    if query.confirm.is_some() && query.tokens().all(|it| is_used(it, &all)) {
        // Ignore messages that have entered the range at other proxies since the preview.
        all.errors.retain(|(_, problem)| !problem.is_preview());
    } else if all.errors.iter().any(|(_, it)| it.is_preview())
        && all.bodies.iter().all(|(_, it)| has_no_message_id(&it.results))
    {
        if !all.unanswered.is_empty() {
            let missing = Preview { confirm: MISSING_TOKEN.to_owned(), ..Preview::default() };
            all.errors.push((String::new(), missing.into()));
        }
        let mut problem = all.into_problem();
        if query.confirm.is_some() && problem.is_preview() {
            problem.detail.insert_str(0, "the token has expired or is for another request; ");
        }
        return Err(problem);
    }
    let has_cancelled = all.bodies.iter().any(|(_, it)| !it.confirmed.is_empty());
    let is_missed = |token| token == MISSING_TOKEN || (has_cancelled && !is_used(token, &all));
    let has_missed_part = query.tokens().any(is_missed);
    let mut changed = all.merge()?;
    if has_missed_part && !changed.is_partial() {
        changed
            .problems
            .push("the preview was incomplete or is outdated; preview the range again".to_owned());
    }
    if query.confirm.is_none() && changed.body.results.is_empty() {
        changed.body.warning = unknown_topic(api, &call, &query.topic).await;
    }
    finish_with_copies(api, changed, call).await
}

/// The last step of a cancel by due time or by selection.
pub(super) async fn finish_with_copies(
    api: &AdminServices,
    changed: Merged<Changed>,
    mut call: ApiCall,
) -> Reply<Changed> {
    // Copies are looked up by key. While a journal loads, such lookups are served separately from
    // lists.
    call.peers = call.peers.for_messages(Extent::Names);
    let attempt = |call| cancel_copies(api, changed.clone(), call);
    call.across_handover(api, |it| changed.is_partial() || !it.is_partial(), attempt).await
}

/// Cancels retry copies, which may lie outside the range. The original's backup covers them.
async fn cancel_copies(
    api: &AdminServices,
    mut changed: Merged<Changed>,
    mut call: ApiCall,
) -> Reply<Changed> {
    // Include undecided originals: they may be withdrawn, and so be missing from the next preview.
    let is_saved = |it: &MessageResult| {
        matches!(it.outcome, Outcome::Cancelled | Outcome::MaybeDelivered | Outcome::Undecided)
    };
    let originals = changed.body.results.messages.iter_mut().filter(|it| is_saved(it)).collect();
    let actor = call.actor.clone();
    let missing = extend_to_copies(api, Operation::Cancel(&actor), originals, &mut call).await;
    changed.add_missing(missing);
    finish(changed, &call)
}

/// A proxy first uses the tokens of its own previews. It needs another exchange for a journal that
/// it has gained since. Exchanges also repeat across a handover, even if no token is left, because
/// the result is incomplete while an owner is missing.
async fn run_exchanges(
    api: &AdminServices,
    call: &mut ApiCall,
    mut query: CancelRangeQuery,
    filter: &Filter,
) -> Responses<Changed> {
    let peers = call.peers.clone();
    let mut wait = api.peers.handover_wait_for(peers.extent());
    let mut finished = Vec::new();
    loop {
        call.peers = peers.clone();
        let scope =
            api.peers.scope_snapshot(Extent::Overview).map(|it| it.scope).unwrap_or_default();
        let cancel = RangeCancel { service: &api.timers, query: &query, scope, actor: &call.actor };
        let local = async { Ok(cancel.run(filter).await?) };
        let mut all = call.peers.gather(&call.request.clone().query(&query), local).await;
        let (used, unused): (Vec<_>, Vec<_>) =
            query.tokens().filter(|it| *it != MISSING_TOKEN).partition(|it| is_used(it, &all));
        let has_next_token = !used.is_empty() && !unused.is_empty();
        if !used.is_empty() {
            query.confirm = has_next_token.then(|| unused.join(","));
            wait = api.peers.handover_wait_for(peers.extent());
        }
        let needs_exchange = peers.has_peers()
            && (has_next_token || (is_undecided(&all) && wait.should_repeat().await));
        if !needs_exchange {
            all.bodies.splice(..0, finished);
            return all;
        }
        finished.extend(all.bodies.into_iter().filter(|(_, it)| !it.confirmed.is_empty()));
    }
}

fn is_undecided(all: &Responses<Changed>) -> bool {
    !all.unanswered.is_empty()
        || all.errors.iter().any(|(_, it)| it.status() == StatusCode::SERVICE_UNAVAILABLE)
}

fn is_used(token: &str, all: &Responses<Changed>) -> bool {
    all.bodies.iter().any(|(_, it)| it.confirmed.iter().any(|used| used == token))
}
