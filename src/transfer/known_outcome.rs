//! Decides whether to hold an imported message, from what this proxy knows about it.

use super::cancelled::{self, CancelEvidence};
use super::dedup::{self, DuplicateMatch, Duplicates};
use super::ended_keys;
use super::identity::MessageIdentity;
use super::import_source::ImportSource;
use crate::api::changes::Transferred;
use crate::api::transfer::ImportOutcome;
use crate::names::{ImportVerdict, ImportedName, NameService, NamedImport};
use crate::remoting::message_id;
use crate::store::{HistoryGap, LookupError};
use crate::timers::export_format::ImportedMessage;
use crate::timers::{TimerService, TimerState};

/// What this proxy knows about one message.
pub(super) struct Known {
    /// `None` if the message can be held.
    pub(super) outcome: Option<ImportOutcome>,
    /// Why its name has made the outcome `Known(None)` or `Undecided`.
    pub(super) reason: Option<String>,
    pub(super) matches: Vec<DuplicateMatch>,
    /// Set if its name has been searched.
    pub(super) name: Option<ImportedName>,
}

/// The precedence of the evidence about a message. The earliest variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Unknown,
    Changing,
    Held,
    Completed,
    Transferred,
    Ended,
    MaybeCancelled,
    MaybeDelivered,
}

pub(super) async fn find(
    timers: &TimerService,
    messages: &[MessageIdentity],
    source: ImportSource,
) -> Result<Vec<Known>, LookupError> {
    let wanted: Vec<_> = messages.iter().map(|it| (&it.topic[..], &it.origins[..])).collect();
    let matches = dedup::find(timers, &wanted).await?;
    // Search cancel records second, because one is written before its message disappears.
    let evidence = cancelled::find(&timers.store, messages, source).await?;
    let has_ended_key = ended_keys::find(&timers.store, messages).await?;
    let known =
        |(((message, found), evidence), has_ended_key): (((_, Duplicates), _), bool)| Known {
            outcome: known_outcome(message, &found, evidence, source)
                .or(has_ended_key.then_some(ImportOutcome::Known(None))),
            reason: None,
            matches: found.matches,
            name: None,
        };
    Ok(messages.iter().zip(matches).zip(evidence).zip(has_ended_key).map(known).collect())
}

fn known_outcome(
    message: &MessageIdentity,
    found: &Duplicates,
    evidence: CancelEvidence,
    source: ImportSource,
) -> Option<ImportOutcome> {
    let is_undone = |it: &&DuplicateMatch| {
        it.timer.state == TimerState::MaybeDelivered && message.outlives_revocable_cancels(source)
    };
    let of_matches = found
        .matches
        .iter()
        .filter(|it| !is_undone(it))
        .filter_map(|it| outcome_from_match(it, source));
    let ranked = of_matches
        .chain(outcome_from_evidence(evidence, source))
        .chain(outcome_from_gap(found.gap.as_ref(), source));
    let (rank, outcome) = ranked.min_by_key(|(rank, _)| *rank)?;
    if rank == Rank::Completed && message.is_restored {
        // "Known" would drop a message that an operator has brought back.
        let remedy = match source.is_file() {
            true => {
                "to send it again, copy its line to a new file, append the line \
                 {\"messages\":1,\"complete\":true}, and pass that file to send --from"
            }
            false => "cancel it at the source, or evacuate it to another proxy",
        };
        let cause = format!("it has completed here, and was also imported from a backup: {remedy}");
        return Some(ImportOutcome::Refused(cause));
    }
    Some(outcome)
}

fn outcome_from_match(
    duplicate: &DuplicateMatch,
    source: ImportSource,
) -> Option<(Rank, ImportOutcome)> {
    let timer = &duplicate.timer;
    match &timer.state {
        TimerState::Unknown(_) => Some((Rank::Unknown, ImportOutcome::Undecided)),
        // That ends soon, and a repeat gets the result.
        TimerState::Changing if source.is_file() => {
            Some((Rank::Changing, ImportOutcome::Undecided))
        }
        // If two proxies transferred it to each other and both said "known", it would be lost.
        TimerState::InDoubt(_) | TimerState::Changing => {
            let cause = timer.state.explanation().unwrap_or_default();
            Some((Rank::Changing, ImportOutcome::Refused(cause)))
        }
        TimerState::Held | TimerState::Rescheduled => {
            Some((Rank::Held, ImportOutcome::Known(Some(message_id::short(timer.id.0)))))
        }
        TimerState::Cancelled | TimerState::MaybeDelivered | TimerState::Delivered => {
            Some((Rank::Completed, ImportOutcome::Known(None)))
        }
        TimerState::Transferred(_) | TimerState::Ended if !duplicate.is_latest => None,
        TimerState::Transferred(to) if Transferred::is_cluster(to) => transferred(to, source),
        TimerState::Transferred(to) => transferred(&format!("the proxy at {to}"), source),
        TimerState::Ended => ended(source),
    }
}

fn outcome_from_evidence(
    evidence: CancelEvidence,
    source: ImportSource,
) -> Option<(Rank, ImportOutcome)> {
    match evidence {
        CancelEvidence::Completed => Some((Rank::Completed, ImportOutcome::Known(None))),
        CancelEvidence::Transferred => transferred("another proxy", source),
        CancelEvidence::Ended => ended(source),
        // The source of a handoff knows that the message is pending.
        CancelEvidence::Missing if source == (ImportSource::File { again: false }) => {
            let cause = "it may have been cancelled or delivered: this proxy lacks the cancel \
                         records that would tell. To hold it anyway, repeat with --again";
            Some((Rank::MaybeCancelled, ImportOutcome::Refused(cause.to_owned())))
        }
        CancelEvidence::Missing | CancelEvidence::NotCancelled => None,
    }
}

fn outcome_from_gap(
    gap: Option<&HistoryGap>,
    source: ImportSource,
) -> Option<(Rank, ImportOutcome)> {
    // The source of a handoff knows that the message is pending.
    let ImportSource::File { again: false } = source else { return None };
    let gap = gap?;
    let cause =
        format!("it may have been delivered: {gap}. To hold it anyway, repeat with --again");
    Some((Rank::MaybeDelivered, ImportOutcome::Refused(cause)))
}

fn transferred(to: &str, source: ImportSource) -> Option<(Rank, ImportOutcome)> {
    if source != (ImportSource::File { again: false }) {
        return ended(source);
    }
    let cause = format!("it was transferred to {to}; if it was lost there, repeat with --again");
    Some((Rank::Transferred, ImportOutcome::Refused(cause)))
}

/// The outcome for a message that has completed here in an unknown way.
fn ended(source: ImportSource) -> Option<(Rank, ImportOutcome)> {
    let outcome = match source {
        // Holding it again is safe in a handoff, because its source owns the message.
        ImportSource::Handoff { .. } | ImportSource::File { again: true } => return None,
        ImportSource::File { again: false } => ImportOutcome::Known(None),
    };
    Some((Rank::Ended, outcome))
}

/// Counts a named message as known if something later has happened to its name. Does not hold it if that
/// is unknown, unless the operator has accepted the risk.
pub(super) async fn add_replaced(
    names: &NameService,
    messages: impl Iterator<Item = &ImportedMessage>,
    known: &mut [Known],
    source: ImportSource,
    ignores_peers: bool,
) -> Result<(), LookupError> {
    let mut imports = Vec::new();
    let mut named = Vec::new();
    for (message, known) in messages.zip(known).filter(|(_, known)| known.outcome.is_none()) {
        if let Some(import) = NamedImport::of(&message.hold, message.kind) {
            imports.push(import);
            named.push(known);
        }
    }
    let judged = names.judge_imports(imports).await.ok_or(LookupError::Busy)?;
    let again = source == (ImportSource::File { again: true });
    for (known, (name, verdict)) in named.into_iter().zip(judged) {
        known.name = Some(name);
        known.outcome = match verdict {
            ImportVerdict::Hold => None,
            ImportVerdict::Incomplete(_) if ignores_peers => None,
            ImportVerdict::MayHaveEnded(_) if again => None,
            ImportVerdict::Skip(reason) => {
                known.reason = Some(reason.to_owned());
                Some(ImportOutcome::Known(None))
            }
            ImportVerdict::Incomplete(cause) => {
                let cause = format!("cannot tell whether a later message has replaced it: {cause}");
                if source.is_file() {
                    known.reason = Some(cause);
                    Some(ImportOutcome::Undecided)
                } else {
                    // Its source goes on delivering a rejected message, but not an undecided one.
                    Some(ImportOutcome::Refused(cause))
                }
            }
            ImportVerdict::MayHaveEnded(cause) => Some(ImportOutcome::Refused(format!(
                "cannot tell whether a message of its name was cancelled after the dump: {cause}. \
                 To import it anyway, repeat with --again"
            ))),
            ImportVerdict::Reject(cause) => Some(ImportOutcome::Refused(cause.to_owned())),
        };
    }
    Ok(())
}
