//! Chooses the target of a recall, in the same way for one proxy and for a group.

use std::cmp::Reverse;
use std::collections::HashSet;

use crate::api::recall::{CandidateState, Fit, RecallCandidate};

/// Limits a response. Two candidates with different content already make a recall ambiguous.
const MAX_CANDIDATES: usize = 100;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    NoMatch,
    /// Cancelling one of the candidates could be wrong, and cancelling all would lose a message.
    Ambiguous,
    Target(Box<RecallCandidate>),
}

/// Chooses the candidate that fits best. The first one wins a tie.
pub(crate) fn decide(candidates: Vec<RecallCandidate>) -> Decision {
    let mut candidates = shortlist(candidates);
    // Prefer the current owner's report on a message to a former owner's.
    let owned = candidates.iter().filter(|it| it.state != CandidateState::Transferred);
    let owned: HashSet<_> = owned.filter_map(|it| it.send.content_hash).collect();
    candidates.retain(|it| {
        it.state != CandidateState::Transferred
            || it.send.content_hash.is_none_or(|hash| !owned.contains(&hash))
    });
    let Some(best) = candidates.first().filter(|it| it.fit != Fit::Other) else {
        return Decision::NoMatch;
    };
    let rivals = candidates.iter().filter(|it| is_rival(it.fit, it.state));
    let contents: HashSet<_> = rivals.filter_map(|it| it.send.content_hash).collect();
    let mut best = Box::new(best.clone());
    if contents.len() > 1 {
        if candidates.iter().any(|it| it.state == CandidateState::Pending) {
            return Decision::Ambiguous;
        }
        // None is pending, and the target is unknown, so do not match copies by content.
        best.send.content_hash = None;
    }
    Decision::Target(best)
}

/// The candidates that can affect a decision, best first.
pub(super) fn shortlist(mut candidates: Vec<RecallCandidate>) -> Vec<RecallCandidate> {
    candidates.sort_by_key(|it| (Reverse(it.fit), it.state));
    let best = candidates.first().map(|it| it.fit).unwrap_or_default();
    let mut seen = HashSet::new();
    candidates.retain(|it| {
        is_shortlisted(it.fit, it.state, best)
            && seen.insert((it.fit, it.state, it.send.content_hash))
    });
    candidates.truncate(MAX_CANDIDATES);
    candidates
}

/// Whether a decision may need the content of a candidate, given the `best` fit at its proxy.
pub(super) fn needs_content(fit: Fit, state: CandidateState, best: Fit) -> bool {
    is_shortlisted(fit, state, best) && (fit >= Fit::CurrentDue || is_rival(fit, state))
}

fn is_shortlisted(fit: Fit, state: CandidateState, best: Fit) -> bool {
    fit == best || (fit == Fit::Unknown && state == CandidateState::Pending)
}

/// Whether a candidate makes the recall ambiguous if another one has different content.
fn is_rival(fit: Fit, state: CandidateState) -> bool {
    match fit {
        Fit::Other => false,
        Fit::Unknown | Fit::Key => state == CandidateState::Pending,
        Fit::CurrentDue | Fit::OriginalDue => state != CandidateState::Cancelled,
    }
}

#[cfg(test)]
mod tests {
    use super::CandidateState::{Cancelled, Late, Pending, Transferred};
    use super::Fit::{CurrentDue, Key, OriginalDue, Other, Unknown};
    use super::*;
    use crate::api::copies::SendIdentity;

    /// The position of the chosen candidate, or why there is none.
    fn chosen(candidates: &[(Fit, CandidateState, u64)]) -> String {
        let candidates = candidates.iter().enumerate().map(|(at, &(fit, state, hash))| {
            let content_hash = Some(hash);
            let send = SendIdentity { id: at.to_string(), content_hash, ..Default::default() };
            RecallCandidate { fit, state, send }
        });
        match decide(candidates.collect()) {
            Decision::Target(best) => best.send.id,
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_best_fit_is_chosen_unless_a_rival_has_other_content() {
        for (one, other, expected) in [
            ((Other, Pending, 1), (Other, Pending, 2), "NoMatch"),
            ((Key, Pending, 1), (Key, Pending, 1), "0"),
            ((Key, Pending, 1), (Key, Pending, 2), "Ambiguous"),
            ((Key, Late, 1), (Key, Pending, 2), "1"),
            ((Key, Pending, 1), (CurrentDue, Late, 2), "1"),
            ((CurrentDue, Pending, 1), (OriginalDue, Pending, 2), "1"),
            ((Unknown, Pending, 1), (OriginalDue, Pending, 2), "Ambiguous"),
            ((OriginalDue, Late, 1), (OriginalDue, Pending, 2), "Ambiguous"),
            ((OriginalDue, Transferred, 1), (OriginalDue, Pending, 2), "Ambiguous"),
            ((OriginalDue, Transferred, 1), (OriginalDue, Cancelled, 1), "1"),
            ((OriginalDue, Cancelled, 1), (OriginalDue, Pending, 2), "1"),
            ((OriginalDue, Cancelled, 1), (OriginalDue, Late, 2), "1"),
        ] {
            assert_eq!(chosen(&[one, other]), expected, "{one:?} {other:?}");
        }
    }
}
