//! Handles a message whose properties do not do what its producer intends (P12). Does no I/O.
//!
//! Such a send is rejected. A one-way sender would not notice that, so its message is corrected.

use super::delay::{Fault, RequestedDelay};
use super::half_message::is_transactional;
use super::misspellings::Misspelling;
use super::schedule::MIN_DUE_MS;
use crate::clock::EpochMs;
use crate::config::{BadDelay, Policy};
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// The remark that rejects a message for a misspelled property.
pub(super) fn misspelling_remark(
    properties: Properties<'_>,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<String> {
    if policy.bad_delay == BadDelay::Relay {
        return None;
    }
    Misspelling::all(properties, arrival_ms, policy).first().map(ToString::to_string)
}

/// What a single one-way send was meant to be. `None` if it has no mistake, or is another request.
pub(crate) fn corrected_send(
    send: &Command,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<Command> {
    let view = Send::of(&send.header)?;
    if !send.is_oneway() || view.is_batch() || is_transactional(view.properties()) {
        return None;
    }
    let properties = corrected_properties(view.properties(), arrival_ms, policy)?;
    let mut corrected = send.clone();
    corrected.header.set_field(SendField::Properties, properties);
    Some(corrected)
}

/// What the properties were meant to be. `None` if they have no mistake.
pub(super) fn corrected_properties(
    properties: Properties<'_>,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<Vec<u8>> {
    if policy.bad_delay == BadDelay::Relay {
        return None;
    }
    let renamed = with_intended_names(properties, arrival_ms, policy);
    let properties = renamed.as_deref().map_or(properties, Properties::new);
    with_meant_time(properties, arrival_ms, policy).or(renamed)
}

fn with_intended_names(
    properties: Properties<'_>,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<Vec<u8>> {
    let found = Misspelling::all(properties, arrival_ms, policy);
    if found.is_empty() {
        return None;
    }
    let removed: Vec<_> = found.iter().flat_map(|it| [it.given, it.intended]).collect();
    let values = found.iter().map(|it| match it.intended {
        name::SCHEDULE_MODE => it.value.to_ascii_lowercase(),
        _ => it.value.to_owned(),
    });
    let values: Vec<_> = values.collect();
    let added: Vec<_> =
        found.iter().zip(&values).map(|(it, value)| (it.intended, value.as_str())).collect();
    Some(Properties::new(&properties.without(&removed)).with_entries(&added))
}

/// Replaces an invalid delay with the due time that it stands for.
fn with_meant_time(
    properties: Properties<'_>,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Option<Vec<u8>> {
    let (kind, due_ms) = match RequestedDelay::of(properties, arrival_ms, policy) {
        RequestedDelay::Bad { fault: Fault::TooLong(_), .. } => return None,
        delay @ RequestedDelay::Bad { kind, .. } => (kind, delay.meant_due_ms(arrival_ms)?),
        _ => return None,
    };
    let others = properties.without(&[kind.property(), name::START_DELIVER_TIME]);
    let due = due_ms.max(MIN_DUE_MS).to_string();
    Some(Properties::new(&others).with_entries(&[(name::START_DELIVER_TIME, &*due)]))
}
