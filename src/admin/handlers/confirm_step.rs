//! One step of a confirm at all proxies. A selection takes as many as it needs, and a range takes one.

use axum::Json;
use futures_util::future::BoxFuture;

use super::extract::ApiCall;
use super::{AdminServices, Reply};
use crate::api::Merged;
use crate::api::changes::{Changed, MessageResult, Outcome};
use crate::api::client::Request;
use crate::api::problem::Problem;
use crate::api::undo::BackupId;
use crate::coordinator::{self, ChangeResponse, Coordinator, CopyChange, Kind};
use crate::peers::{Extent, FanOut, Responses};
use crate::timers::{Action, Confirm, Operation, PreviewPin, Selection, TimerError};

/// How a route carries the token and the progress of a confirm.
pub(super) trait Protocol: Sync {
    type Response: ChangeResponse;

    /// This proxy's part. `confirm` is `None` if the token has no part for it.
    fn run<'a>(
        &'a self,
        confirm: Option<&'a Confirm<'a>>,
    ) -> BoxFuture<'a, Result<Self::Response, Problem>>;

    fn combine(&self, all: Responses<Self::Response>) -> Result<Combined<Self::Response>, Problem>;

    fn changed(response: &mut Self::Response) -> &mut Changed;

    /// Whether matches remain that need another preview.
    fn has_more(_response: &Self::Response) -> bool {
        false
    }
}

/// The responses of all proxies to one step.
pub(super) struct Combined<T> {
    pub(super) merged: Merged<T>,
    /// The confirm is over, and no proxy has used some part of the token.
    pub(super) has_unused_part: bool,
}

/// A preview, as this proxy reads it from a token.
pub(super) struct Previewed {
    pub(super) selection: Selection,
    pub(super) pin: PreviewPin,
    /// That of the preview's route.
    pub(super) extent: Extent,
}

impl Previewed {
    pub(super) fn confirm<'a>(
        &'a self,
        api: &'a AdminServices,
        call: &'a ApiCall,
        action: Action,
    ) -> Confirm<'a> {
        Confirm {
            timers: &api.timers,
            selection: &self.selection,
            pin: self.pin,
            handover_mark: Box::new(move || api.handover_mark(self.extent)),
            action,
            actor: &call.actor,
        }
    }
}

/// Cancels the messages of one step. `previewed` is `None` if the token has no part for this proxy.
pub(super) async fn cancel<P: Protocol>(
    api: &AdminServices,
    call: &ApiCall,
    protocol: &P,
    previewed: Option<&Previewed>,
    backup_id: Option<BackupId>,
) -> Reply<P::Response> {
    let confirm = previewed.map(|it| it.confirm(api, call, Action::Cancel { backup_id }));
    let copies = CopyChange::new(&api.timers, Operation::Cancel(&call.actor));
    let copies = copies.only(should_cancel_copies);
    let step = Step { call, protocol, confirm: confirm.as_ref(), copies };
    let Json(mut merged) = Box::pin(step.run()).await?;
    let is_partial = merged.is_partial();
    let changed = P::changed(&mut merged.body);
    // A proxy without a result may have saved a file too.
    if is_partial || may_have_backup(changed) {
        changed.undo = backup_id.map(|id| id.to_string());
    }
    Ok(Json(merged))
}

/// A repeated confirm saves nothing, and reports the messages that the first one has saved.
fn may_have_backup(changed: &Changed) -> bool {
    let mut outcomes = changed.results.messages.iter().map(|it| it.outcome);
    changed.saved.is_some() || outcomes.any(|it| it == Outcome::Cancelled)
}

/// Moves the messages of one step. `copies_request` makes a peer move their copies.
pub(super) async fn shift<P: Protocol>(
    call: &ApiCall,
    protocol: &P,
    confirm: &Confirm<'_>,
    copies_request: &Request,
) -> Reply<P::Response> {
    let copies = CopyChange::shift(confirm, copies_request).only(should_move_copies);
    Box::pin(Step { call, protocol, confirm: Some(confirm), copies }.run()).await
}

/// The backup covers the copies of such a message. An undecided one may be withdrawn, and so be
/// missing from the next preview.
fn should_cancel_copies(result: &MessageResult) -> bool {
    result.outcome != Outcome::Delivered && !result.replaced
}

fn should_move_copies(result: &MessageResult) -> bool {
    !matches!(result.outcome, Outcome::Delivered | Outcome::Cancelled) && !result.replaced
}

struct Step<'a, P> {
    call: &'a ApiCall,
    protocol: &'a P,
    confirm: Option<&'a Confirm<'a>>,
    copies: CopyChange<'a>,
}

impl<P: Protocol> Step<'_, P> {
    async fn run(self) -> Reply<P::Response> {
        if self.call.is_forwarded() {
            return Ok(Json(Merged::complete(coordinator::own_part(&self).await?)));
        }
        let mut peers = self.call.peers.clone();
        let verdict = Coordinator::new(&mut peers).change(&self).await?;
        let mut merged = verdict.merged;
        P::changed(&mut merged.body).complete = verdict.is_confirmed;
        Ok(Json(merged))
    }
}

impl<P: Protocol> Kind for Step<'_, P> {
    type Part = P::Response;

    const EXPECTS_MATCH: bool = false;

    async fn run_here(&self) -> Result<P::Response, Problem> {
        self.protocol.run(self.confirm).await
    }

    fn request(&self, _peer: &str) -> Request {
        self.call.request.clone()
    }

    fn copies(&self) -> Option<CopyChange<'_>> {
        Some(self.copies)
    }

    async fn ask_owners(&self, peers: &mut FanOut) -> Result<Merged<P::Response>, Problem> {
        let all = coordinator::ask(peers, self).await;
        let Combined { mut merged, has_unused_part } = self.protocol.combine(all)?;
        if has_unused_part && !merged.is_partial() {
            let error = self.confirm.map_or(TimerError::OutdatedPreview, |it| it.action.outdated());
            merged.add_problem("", &Problem::from(error));
        }
        Ok(merged)
    }

    fn is_decided(&self, body: &P::Response) -> bool {
        !P::has_more(body)
    }

    /// A handover ends the token.
    fn is_repeatable(&self) -> bool {
        false
    }
}
