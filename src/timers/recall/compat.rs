//! Recalls with peers of earlier releases, which cancel at once instead of reporting candidates.

use super::{RecallRequest, fit_of};
use crate::api::Merged;
use crate::api::changes::{MessageResult, Recalled};
use crate::api::copies::SendIdentity;
use crate::api::recall::{CandidateState, Fit, RecallCandidate};
use crate::peers::FanOut;
use crate::timers::{CopyStage, MAX_UNCONFIRMED, Operation};

pub(super) const AMBIGUOUS_WITH_OLDER_PEER: &str = "messages with different content have this \
    unique key and due time, and a peer of an earlier release may have cancelled its own; look \
    them up, and cancel by id with the HTTP API";

impl RecallRequest<'_> {
    /// Converts the results from older peers into candidates, and treats those as pending.
    pub(super) async fn candidates_at_older_peers(
        &self,
        peers: &mut FanOut,
        results: Vec<MessageResult>,
    ) -> Vec<RecallCandidate> {
        let mut stage = CopyStage::new(self.service, peers, Operation::Inspect);
        let mut candidates = Vec::new();
        for mut result in results.into_iter().take(MAX_UNCONFIRMED) {
            stage.identify_at_older_peer(&result.id.clone(), &mut result).await;
            let Some(send) = result.send else { continue };
            let fit = fit_of(self.recall, &send);
            let send = SendIdentity { unique_key: None, ..*send };
            candidates.push(RecallCandidate { fit, state: CandidateState::Pending, send });
        }
        candidates.retain(|it| it.fit >= Fit::CurrentDue);
        candidates
    }

    /// An older peer does not recognize a copy with the same delay and another due time.
    pub(super) async fn cancel_copies_at_older_peers(
        &self,
        peers: &mut FanOut,
        chosen: RecallCandidate,
        merged: &mut Merged<Recalled>,
    ) {
        if !merged.body.has_mismatch || chosen.fit < Fit::CurrentDue {
            return;
        }
        let mut results = merged.body.results.messages.iter_mut();
        let Some(original) = results.find(|it| it.id == chosen.send.id) else { return };
        let unique_key = Some(self.recall.key.clone());
        original.send = Some(Box::new(SendIdentity { unique_key, ..chosen.send }));
        let originals = vec![(original.id.clone(), original)];
        let missing = CopyStage::new(self.service, peers, Operation::Cancel(self.actor))
            .extend(originals)
            .await;
        merged.add_missing(missing);
    }
}
