//! Checks the send that registers a series, and marks its record (policy P22). Does no I/O.

use anyhow::bail;

use super::delay::{Kind, has_level};
use super::recurrence::{Recurrence, in_stored_syntax};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::config::times::utc;
use crate::config::units::Millis;
use crate::remoting::command::Command;
use crate::remoting::stored;
use crate::store::Hold;

/// Each occurrence writes the whole message to the timerlog and to the journal.
const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_PROPERTIES_BYTES: usize = 16 << 10;

/// Fails with the remark for the producer.
pub(super) fn first_occurrence(
    send: &Command,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> anyhow::Result<EpochMs> {
    let properties = send.header.properties();
    let is_other_delay = |kind: &Kind| match kind {
        Kind::StartDeliverTime => false,
        Kind::Level => has_level(properties),
        _ => properties.get(kind.property()).is_some(),
    };
    if let Some(other) = Kind::ALL.into_iter().find(is_other_delay).map(Kind::property) {
        bail!("a series cannot have {other}; set its start with __STARTDELIVERTIME");
    }
    if send.body.len() > MAX_BODY_BYTES || properties.len() > MAX_PROPERTIES_BYTES {
        bail!("a series can have a body of 64 KiB and properties of 16 KiB at most");
    }
    let rule = Recurrence::of_registration(&send.header)?.within_longest_delay(arrival_ms);
    match (rule.next_after(arrival_ms), rule.until_ms) {
        (Some(first_ms), _) if first_ms.saturating_sub(arrival_ms) <= policy.max_delay_ms => {
            Ok(first_ms)
        }
        (Some(first_ms), _) => bail!(
            "the first occurrence is at {}; the maximum delay is {} (--max-delay)",
            utc(first_ms),
            Millis(policy.max_delay_ms.into())
        ),
        (None, Some(until_ms)) => {
            bail!("no occurrence is left before SCHEDULE_UNTIL, which is {}", utc(until_ms))
        }
        (None, None) => bail!("SCHEDULE_REPEAT matches no date in the next ten years"),
    }
}

/// Turns the record of a valid registration into a series.
pub(crate) fn into_series(mut hold: Hold) -> Hold {
    hold.set_series();
    let translated = stored::decode(&hold.header).ok().and_then(|it| in_stored_syntax(&it).ok());
    let header = translated.map_or(hold.header, |it| stored::encode(&it));
    Hold { header: stored::for_series(&header), ..hold }
}
