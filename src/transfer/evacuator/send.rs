//! Sends the messages of a handoff, in as many requests as their encoded size needs. The requests
//! share the handoff's sequence number, so the target's receipt collects all their results.

use std::sync::Arc;

use anyhow::anyhow;

use super::handoff::Handoff;
use crate::acl::ProxyAccount;
use crate::api::client::ClientError;
use crate::api::transfer::ImportOutcome;
use crate::store::Held;
use crate::transfer::lines::{MAX_PAGE_BYTES, encode_page};
use crate::transfer::target::TargetClient;
use crate::util::background::run_in_background;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// If a request has no effect, the target certainly does not have its messages.
    First,
    /// An earlier attempt may have got through.
    Repeated,
}

pub(super) struct Sent {
    /// One for each message, and none is undecided.
    pub(super) outcomes: Vec<ImportOutcome>,
    /// Why the target rejected a request. That request's messages and all later ones stay here.
    pub(super) rejection: Option<anyhow::Error>,
}

/// After an error, the handoff is in doubt.
pub(super) async fn send(
    handoff: &Handoff,
    sequence: i64,
    target: &TargetClient,
    account: Option<&Arc<ProxyAccount>>,
    attempt: Attempt,
) -> anyhow::Result<Sent> {
    let messages: Arc<[Held]> = handoff.messages.iter().map(|it| it.held().clone()).collect();
    let mut outcomes = Vec::with_capacity(messages.len());
    while outcomes.len() < messages.len() {
        let all = Arc::clone(&messages);
        let account = account.cloned();
        let sent = outcomes.len();
        let encode = move || encode_page(all.iter().skip(sent), account.as_deref());
        let page = run_in_background(encode).await?;
        let is_one_large_message = page.lines.len() > MAX_PAGE_BYTES;
        match target.import(page.lines, Some(sequence)).await {
            Ok(results) => outcomes.extend(results.into_iter().map(|it| it.outcome)),
            Err(ClientError::NoEffect(err)) if attempt == Attempt::First => {
                let kept = ImportOutcome::Refused(format!("{err:#}"));
                if !is_one_large_message {
                    outcomes.resize(messages.len(), kept);
                    return Ok(Sent { outcomes, rejection: Some(err) });
                }
                // The target may still take the others.
                outcomes.push(kept);
            }
            Err(err) => return Err(err.into()),
        }
        if outcomes.len() != sent + page.messages || outcomes.contains(&ImportOutcome::Undecided) {
            return Err(anyhow!("some results are missing or undecided"));
        }
    }
    Ok(Sent { outcomes, rejection: None })
}
