//! Asks the peers about the messages of an export file before they are held.
//!
//! A message that a peer holds is not held again. A second copy could otherwise appear here between
//! the two parts of a cancel, and survive it.

use std::future::ready;

use hyper::Method;

use super::TransferError;
use super::identity::MessageIdentity;
use super::import_source::ImportSource;
use super::in_flight::InFlight;
use super::known_outcome;
use super::lines::MAX_IMPORT_LINES;
use crate::api::client::Request;
use crate::api::transfer::{ImportCheck, ImportChecked, ImportOutcome};
use crate::api::{Merge, path};
use crate::coordinator::Coordinator;
use crate::peers::{FanOut, Responses};
use crate::store::Filter;
use crate::timers::TimerService;

/// For each message, the outcome if a peer knows it.
pub(super) type PeerOutcomes = Result<Vec<Option<ImportOutcome>>, TransferError>;

pub(crate) struct PeerCheck {
    pub(crate) peers: FanOut,
    /// Whether peers that give no result are ignored.
    pub(crate) ignores_missing: bool,
}

impl PeerCheck {
    /// Publish the messages as [`InFlight`] first. Those that a peer is importing too are undecided.
    pub(super) async fn ask(&self, messages: &[MessageIdentity], again: bool) -> PeerOutcomes {
        let nothing_known = ImportChecked { outcomes: vec![None; messages.len()] };
        if !self.peers.has_peers() {
            return Ok(nothing_known.outcomes);
        }
        let body = ImportCheck {
            again,
            messages: messages.iter().map(MessageIdentity::to_request).collect(),
        };
        let request = Request::new(Method::POST, path::IMPORT_CHECK).json(&body);
        let responses = self.gather(&request, nothing_known).await;
        let missing = explain_missing(&responses, messages.len());
        if !self.ignores_missing && !missing.is_empty() {
            return Err(TransferError::PeersUnchecked(missing.join("; ")));
        }
        let merged = responses.merge().map_err(|err| TransferError::PeersUnchecked(err.detail))?;
        Ok(merged.body.outcomes)
    }

    /// Sends a read to the peers, and repeats it for missing results unless those are ignored.
    /// `empty` stands in for the response of this proxy.
    pub(super) async fn gather<T: Merge + Clone>(
        &self,
        request: &Request,
        empty: T,
    ) -> Responses<T> {
        let (mut peers, local) = (self.peers.clone(), || ready(Ok(empty.clone())));
        match self.ignores_missing {
            true => peers.gather(request, local()).await,
            false => Coordinator::new(&mut peers).read(request, local).await,
        }
    }
}

/// One line for each peer or journal that has not given `count` outcomes.
fn explain_missing(responses: &Responses<ImportChecked>, count: usize) -> Vec<String> {
    let mut missing = Vec::new();
    for peer in &responses.unanswered {
        missing.push(format!("no response from {peer}"));
    }
    for (peer, problem) in &responses.errors {
        missing.push(format!("{peer}: {problem}"));
    }
    for (peer, body) in &responses.bodies {
        if body.outcomes.len() != count {
            missing.push(format!("{peer} gave an incomplete response"));
        }
    }
    missing
}

/// Responds to a peer's [`PeerCheck::ask`]. Changes nothing.
pub(crate) async fn check(
    timers: &TimerService,
    in_flight: &InFlight,
    request: &ImportCheck,
) -> Result<ImportChecked, TransferError> {
    let messages: Option<Vec<_>> =
        request.messages.iter().map(MessageIdentity::from_request).collect();
    let messages = messages.filter(|messages| messages.len() <= MAX_IMPORT_LINES).ok_or(
        TransferError::Conflict("expected at most 200000 messages, each with valid origins"),
    )?;
    timers.store.check_none_set_aside(&Filter::default().due_ms)?;
    let source = ImportSource::File { again: request.again };
    let is_in_flight = in_flight.find(&messages);
    let known = known_outcome::find(timers, &messages, source).await?;
    let outcomes = known.into_iter().zip(is_in_flight).map(|(known, is_in_flight)| {
        known.outcome.or(is_in_flight.then_some(ImportOutcome::Undecided))
    });
    Ok(ImportChecked { outcomes: outcomes.collect() })
}
