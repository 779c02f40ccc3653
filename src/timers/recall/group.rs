//! Makes one decision on a recall for this proxy and its peers.
//!
//! If only one proxy has messages with the key, it decides alone. Otherwise all report their
//! candidates, and a second round cancels the chosen one and its copies.

use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::decision::{Decision, decide};
use super::selection::{Selection, fit_of};
use super::{AMBIGUOUS, undecided};
use crate::api::changes::{MessageResult, Recall, RecallOutcome, Recalled};
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::problem::Problem;
use crate::api::recall::{CandidateState, Fit, RecallCandidate, RecallStep};
use crate::api::{Merge, Merged, header, path};
use crate::peers::FanOut;
use crate::timers::resolve::Operation;
use crate::timers::{TimerError, TimerService};
use crate::util::slowdown::RequestTimeout;

/// The minimum time allowed for local messages, even if a slow peer has used up the deadline.
const MIN_LOCAL_TIME: RequestTimeout = RequestTimeout::from_millis(500);

const AMBIGUOUS_WITH_OLDER_PEER: &str = "messages with different content have this unique key and \
    due time, and a peer of an earlier release may have cancelled its own; look them up, and cancel \
    by id with the HTTP API";

impl TimerService {
    /// Cancels the recalled message at whichever proxies hold it or its copies.
    pub(crate) async fn recall_everywhere(
        &self,
        recall: &Recall,
        peers: &mut FanOut,
    ) -> Result<Merged<Recalled>, Problem> {
        let local = || async { Ok(self.recall(recall, None).await?) };
        if peers.has_peers() {
            Box::pin(self.recall_with_peers(recall, peers)).await
        } else {
            // Nothing is sent, so the request needs no body.
            peers.change(&Request::new(Method::POST, path::RECALL), local).await
        }
    }

    async fn recall_with_peers(
        &self,
        recall: &Recall,
        peers: &mut FanOut,
    ) -> Result<Merged<Recalled>, Problem> {
        let change = request(recall, None)?;
        let select = request(recall, Some(&RecallStep::Select))?;
        let scope = peers.own_scope();
        let (own, local) = match self.select_for(recall).await {
            Ok(own) => (Some(own).filter(|it| !it.timers.is_empty()), Ok(Recalled::default())),
            Err(err) => (None, Err(err.into())),
        };
        let has_none = local.is_ok() && own.is_none();
        let choose =
            |may_delegate| if may_delegate && has_none { change.clone() } else { select.clone() };
        let mut first =
            peers.ask_after_search(scope.as_ref(), choose).await.with_local(local).merge()?;
        if let Some(own) = own {
            let is_alone = !first.is_partial()
                && first.body.selected.is_empty()
                && !has_decided_alone(&first.body);
            let step = (!is_alone).then_some(&RecallStep::Select);
            let deadline = own.deadline.max(Instant::now() + MIN_LOCAL_TIME.get());
            let own = self.recall_among(recall, step, Selection { deadline, ..own }).await;
            first.body.merge(own.map_err(TimerError::from)?);
        }
        let may_have_missed_copy = first.body.has_mismatch && !first.body.results.is_empty();
        if first.body.selected.is_empty() && !may_have_missed_copy {
            first.body.results.match_transfers();
            if first.body.results.transferred.is_empty() || first.is_partial() {
                return Ok(first);
            }
            // The message is in transit, and both of its owners may have missed it.
            let local = async { Ok(self.recall(recall, Some(&RecallStep::Select)).await?) };
            first = Box::pin(peers.gather(&select, local)).await.merge()?;
        }
        Box::pin(self.cancel_selected(recall, peers, first)).await
    }

    /// Decides among the candidates of all proxies, and runs the second round.
    async fn cancel_selected(
        &self,
        recall: &Recall,
        peers: &mut FanOut,
        mut first: Merged<Recalled>,
    ) -> Result<Merged<Recalled>, Problem> {
        let mut candidates = std::mem::take(&mut first.body.selected);
        let changed = first.body.results.messages.clone();
        let cause = if changed.is_empty() { AMBIGUOUS } else { AMBIGUOUS_WITH_OLDER_PEER };
        candidates.extend(self.candidates_at_older_peers(recall, peers, changed).await);
        let chosen = match decide(candidates) {
            Decision::Ambiguous => {
                let body = Recalled::new(undecided(cause), RecallOutcome::Unknown);
                return Ok(Merged { body, ..first });
            }
            Decision::NoMatch => Box::default(),
            Decision::Target(chosen) => chosen,
        };
        // A proxy that gave no result may have a message that fits better.
        if first.is_partial() && recall.due_ms.is_some() && chosen.fit != Fit::OriginalDue {
            return Ok(first);
        }
        let step = RecallStep::Cancel(chosen.clone());
        let local = || async { Ok(self.recall(recall, Some(&step)).await?) };
        let mut merged = peers.change(&request(recall, Some(&step))?, local).await?;
        merged.add_missing(first);
        // An older peer does not recognize a copy with the same delay and another due time.
        if merged.body.has_mismatch
            && chosen.fit >= Fit::CurrentDue
            && let Some(original) =
                merged.body.results.messages.iter_mut().find(|it| it.id == chosen.send.id)
        {
            let unique_key = Some(recall.key.clone());
            original.send = Some(Box::new(SendIdentity { unique_key, ..chosen.send }));
            let originals = vec![(original.id.clone(), original)];
            let missing = self.extend_to_copies(peers, Operation::Cancel, originals).await;
            merged.add_missing(missing);
        }
        Ok(merged)
    }

    /// Converts the results from older peers into candidates, and treats those as pending.
    async fn candidates_at_older_peers(
        &self,
        recall: &Recall,
        peers: &mut FanOut,
        results: Vec<MessageResult>,
    ) -> Vec<RecallCandidate> {
        let sends = self.identify_at_older_peers(peers, results).await.into_iter();
        let candidates = sends.map(|mut send| {
            send.unique_key = None;
            RecallCandidate { fit: fit_of(recall, &send), state: CandidateState::Pending, send }
        });
        candidates.filter(|it| it.fit >= Fit::CurrentDue).collect()
    }
}

/// Whether a peer has executed the whole recall instead of only selecting candidates. Peers of
/// earlier releases do that, because they ignore the step.
fn has_decided_alone(responses: &Recalled) -> bool {
    responses.outcome != RecallOutcome::Unknown || !responses.results.is_empty()
}

fn request(recall: &Recall, step: Option<&RecallStep>) -> Result<Request, Problem> {
    let step = step.map(RecallStep::encode).transpose();
    let step = step.map_err(|err| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, err))?;
    Ok(Request::new(Method::POST, path::RECALL).json(recall).header(header::RECALL_STEP, step))
}
