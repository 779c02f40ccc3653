//! Asks the peers about the messages of an export file before they are held.
//!
//! A message that a peer holds is rejected too. A second copy could otherwise appear here between
//! the two parts of a cancel, and survive it.

use hyper::Method;

use super::TransferError;
use super::identity::MessageIdentity;
use super::import_source::ImportSource;
use super::known_outcome;
use super::lines::MAX_IMPORT_LINES;
use crate::api::client::Request;
use crate::api::path;
use crate::api::transfer::{ImportCheck, ImportChecked, ImportOutcome};
use crate::peers::FanOut;
use crate::store::Filter;
use crate::timers::TimerService;

pub(crate) struct PeerCheck {
    pub(crate) peers: FanOut,
    /// Whether peers that give no result are ignored.
    pub(crate) ignores_missing: bool,
}

impl PeerCheck {
    /// For each message, the outcome if a peer knows it.
    pub(super) async fn ask(
        &mut self,
        messages: &[MessageIdentity],
        again: bool,
    ) -> Result<Vec<Option<ImportOutcome>>, TransferError> {
        let nothing_known = ImportChecked { outcomes: vec![None; messages.len()] };
        if !self.peers.has_peers() {
            return Ok(nothing_known.outcomes);
        }
        let body = ImportCheck {
            again,
            messages: messages.iter().map(MessageIdentity::to_request).collect(),
        };
        let request = Request::new(Method::POST, path::IMPORT_CHECK).json(&body);
        let responses = self.peers.gather(&request, async { Ok(nothing_known) }).await;

        let mut missing: Vec<_> =
            responses.unanswered.iter().map(|peer| format!("no response from {peer}")).collect();
        missing.extend(responses.errors.iter().map(
            |(peer, problem)| match problem.is_not_found() {
                true => format!("{peer} runs an earlier release"),
                false => format!("{peer}: {problem}"),
            },
        ));
        let is_short = |(_, body): &&(_, ImportChecked)| body.outcomes.len() != messages.len();
        let short = responses.bodies.iter().filter(is_short);
        missing.extend(short.map(|(peer, _)| format!("{peer} gave an incomplete response")));
        if !self.ignores_missing && !missing.is_empty() {
            return Err(TransferError::PeersUnchecked(missing.join("; ")));
        }
        let merged = responses.merge().map_err(|err| TransferError::PeersUnchecked(err.detail))?;
        Ok(merged.body.outcomes)
    }
}

/// Responds to a peer's [`PeerCheck::ask`]. Changes nothing.
pub(crate) async fn check(
    timers: &TimerService,
    request: &ImportCheck,
) -> Result<ImportChecked, TransferError> {
    let messages: Option<Vec<_>> =
        request.messages.iter().map(MessageIdentity::from_request).collect();
    let messages = messages.filter(|messages| messages.len() <= MAX_IMPORT_LINES).ok_or(
        TransferError::Conflict("expected at most 200000 messages, each with valid origins"),
    )?;
    timers.store.check_none_set_aside(&Filter::default().due_ms)?;
    let source = ImportSource::File { again: request.again };
    let known = known_outcome::find(timers, &messages, source).await?;
    Ok(ImportChecked { outcomes: known.into_iter().map(|it| it.outcome).collect() })
}
