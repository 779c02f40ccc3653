//! Splits a held batch into single sends, each with its own due time.
//!
//! Does no I/O. Used for batches that [`super::decide`] decides to hold.

use super::delay::RequestedDelay;
use super::mistakes::corrected_properties;
use super::schedule::Schedule;
use crate::acl::signature::remove_credentials;
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::remoting::batch::{Entries, Entry};
use crate::remoting::code::request::{SEND_BATCH_MESSAGE, SEND_MESSAGE_V2};
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// Limit for a held batch. The Java client can exceed it only with nearly empty messages.
pub(super) const MAX_MESSAGES: usize = 16_384;
/// Limit on the total size of the batch-level properties once they are copied to every message.
pub(super) const MAX_SHARED_PROPERTY_BYTES: usize = 16 << 20;

/// Limit on the members with `SCHEDULE_NAME`, whose lookups must fit into a client's timeout.
pub(crate) const MAX_NAMES: usize = 4_096;

pub(super) fn too_many_names_remark() -> String {
    format!(
        "at most {MAX_NAMES} messages of a batch can have a SCHEDULE_NAME; send smaller batches; \
         nothing was stored"
    )
}

/// The remark for a batch that exceeds the limit on messages or on properties.
pub(super) fn too_many_remark() -> String {
    format!(
        "delayed batch has too many messages: at most {MAX_MESSAGES} can be held together; send smaller \
         batches; nothing was stored"
    )
}

/// One message of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchMember {
    /// The equivalent single send.
    pub(crate) send: Command,
    /// The arrival time if the message has no delay, or is already due and has no expiry.
    pub(crate) due_ms: EpochMs,
    /// The property that requested a future time, if any.
    pub(crate) kind: Option<&'static str>,
    pub(crate) schedule: Schedule,
}

/// Adds the batch-level properties to a message's own. The message's take precedence, because
/// clients since 5.3 also give the batch a unique key.
pub(super) fn merge_properties(own: Properties<'_>, batch: Properties<'_>) -> Vec<u8> {
    let names: Vec<_> = own.iter().filter_map(|(name, _)| std::str::from_utf8(name).ok()).collect();
    own.concat(Properties::new(&batch.without(&names)))
}

/// Returns the messages of a batch, stopping at the first malformed one.
pub(crate) fn split_batch(
    batch: &Command,
    arrival_ms: EpochMs,
    policy: &Policy,
) -> Vec<BatchMember> {
    let Some(view) = Send::of(&batch.header) else { return Vec::new() };
    let member = |entry: Entry<'_>| {
        let properties = merge_properties(entry.properties, view.properties());
        let corrected = match batch.is_oneway() {
            true => corrected_properties(Properties::new(&properties), arrival_ms, policy),
            false => None,
        };
        let properties = corrected.unwrap_or(properties);
        // Brokers ignore TRAN_MSG in a batch. In a single send it would create a half message that
        // is never committed.
        let properties = Properties::new(&properties).without(&[name::TRAN_MSG]);
        let own = Properties::new(&properties);
        // A batch with an invalid value is not held.
        let schedule = Schedule::of(own).unwrap_or_default();
        let (due_ms, kind) = match RequestedDelay::of(own, arrival_ms, policy) {
            RequestedDelay::Later { kind, due_ms, .. } => (due_ms, Some(kind.property())),
            delay => (schedule.past_due_ms(delay, own).unwrap_or(arrival_ms), None),
        };
        let mut header = batch.header.clone();
        header.set_field(SendField::Batch, "false");
        header.set_field(SendField::Flag, entry.flag.to_string());
        header.set_field(SendField::Properties, properties);
        // The signature covers the whole batch, not this message.
        remove_credentials(&mut header);
        if header.code == SEND_BATCH_MESSAGE {
            header.code = SEND_MESSAGE_V2;
        }
        let body = batch.body.slice_ref(entry.body);
        let send = Command { serialize: batch.serialize, header, body };
        BatchMember { send, due_ms, kind, schedule }
    };
    Entries::new(&batch.body).map_while(Result::ok).map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::batch::put_entry;

    #[test]
    fn splits_batch_into_equivalent_single_sends() {
        let mut body = Vec::new();
        put_entry(&mut body, 7, b"one", b"UNIQ_KEY\x01A1\x02TIMER_DELAY_MS\x015000").unwrap();
        put_entry(&mut body, 0, b"", b"TRAN_MSG\x01true\x02UNIQ_KEY\x01A2\x02").unwrap();
        for (code, keys) in [
            (310, ["b", "f", "h", "i", "m"]),
            (320, ["b", "f", "h", "i", "m"]),
            (10, ["topic", "sysFlag", "flag", "properties", "batch"]),
        ] {
            let values = ["T", "1", "0", "UNIQ_KEY\u{1}B\u{2}WAIT\u{1}true\u{2}", "true"];
            let ext: Vec<_> = keys.into_iter().zip(values).collect();
            let batch = Command::request(code, &ext, body.clone().into());
            let all = split_batch(&batch, 1_000, &Policy::default());
            let [one, two] = &all[..] else { panic!("{all:?}") };
            assert_eq!((one.due_ms, one.kind), (6_000, Some("TIMER_DELAY_MS")));
            assert_eq!((two.due_ms, two.kind), (1_000, None));
            for (member, body, flag, properties) in [
                (
                    one,
                    "one",
                    "7",
                    "UNIQ_KEY\u{1}A1\u{2}TIMER_DELAY_MS\u{1}5000\u{2}WAIT\u{1}true\u{2}",
                ),
                (two, "", "0", "UNIQ_KEY\u{1}A2\u{2}WAIT\u{1}true\u{2}"),
            ] {
                let view = Send::of(&member.send.header).unwrap();
                assert!(!view.is_batch());
                assert_eq!(member.send.header.code, if code == 10 { 10 } else { 310 });
                assert_eq!(member.send.body, body);
                let expected =
                    [("T", keys[0]), ("1", keys[1]), (flag, keys[2]), (properties, keys[3])];
                for (value, key) in expected {
                    assert_eq!(member.send.header.ext.get(key).unwrap(), value, "{key}");
                }
            }
        }
    }
}
