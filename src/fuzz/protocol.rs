//! Fuzz targets for properties, batches, routes, import lines and the rules of series.

use bytes::Bytes;

use super::seeds::NOW_MS;
use crate::config::Policy;
use crate::intercept::batch::split_batch;
use crate::intercept::decide::{Decision, decide};
use crate::intercept::recurrence::Recurrence;
use crate::intercept::validate;
use crate::remoting::batch::{Entries, put_entry};
use crate::remoting::command::Command;
use crate::remoting::properties::Properties;
use crate::remoting::properties::name::{self, DELAYS};
use crate::remoting::route::{self, AddressMapper, BrokerId};
use crate::remoting::{scan, stored};
use crate::store::{Held, TimerId};
use crate::timers::export_format;

fn send(code: i32, properties: &[u8], body: &[u8]) -> Command {
    let ext = [("a", "shop"), ("b", "Orders"), ("e", "0"), ("f", "0"), ("g", "1"), ("h", "0")];
    let mut send = Command::request(code, &ext, Bytes::copy_from_slice(body));
    send.header.ext.set("i".into(), Bytes::copy_from_slice(properties));
    send.header.ext.set("m".into(), if code == 320 { "true" } else { "false" }.into());
    send
}

fn is_held(send: &Command) -> bool {
    drop(validate::check(send, "cluster"));
    matches!(decide(send, NOW_MS, true, &Policy::default()), Decision::Hold { .. })
}

/// The lookups agree, the prefilter misses no delay, and a message without its delay properties is
/// not delayed again.
pub(super) fn properties(input: &[u8]) -> bool {
    let properties = Properties::new(input);
    let delays = properties.find(DELAYS);
    assert_eq!(delays, DELAYS.map(|name| properties.get(name)));
    let has_delay = delays.iter().any(Option::is_some);
    assert!(!has_delay || scan::body_names_a_delay(input));
    assert!(!is_held(&send(310, input, b"body")) || has_delay);

    let stripped = properties.without(&DELAYS);
    let others = properties.iter().filter(|(name, _)| !DELAYS.map(str::as_bytes).contains(name));
    assert!(Properties::new(&stripped).iter().eq(others));
    assert!(!is_held(&send(310, &stripped, b"body")));
    let extended = properties.with_entries(&[(name::DUE_TIMESTAMP, "1")]);
    let added = (name::DUE_TIMESTAMP.as_bytes(), &b"1"[..]);
    assert!(Properties::new(&extended).iter().eq(properties.iter().chain([added])));
    has_delay
}

/// A batch survives re-encoding, and holding it loses none of its messages.
pub(super) fn batch(input: &[u8]) -> bool {
    let request = send(320, b"WAIT\x01true", input);
    let is_held = is_held(&request);
    let Ok(entries) = Entries::new(input).collect::<Result<Vec<_>, _>>() else {
        assert!(!is_held, "a malformed batch is held");
        return false;
    };
    let mut encoded = Vec::new();
    for entry in &entries {
        put_entry(&mut encoded, entry.flag, entry.body, entry.properties.bytes()).unwrap();
    }
    assert!(Entries::new(&encoded).map(Result::unwrap).eq(entries.iter().copied()));
    let members = split_batch(&request, NOW_MS, &Policy::default());
    assert!(members.iter().map(|it| &it.send.body[..]).eq(entries.iter().map(|it| it.body)));
    assert!(members.iter().all(|member| member.due_ms >= NOW_MS));
    true
}

struct ToProxy;

impl AddressMapper for ToProxy {
    fn by_id(&self, _: &BrokerId) -> Option<String> {
        Some("proxy:1".into())
    }

    fn by_address(&self, _: &str) -> Option<String> {
        Some("proxy:1".into())
    }
}

/// Rewriting replaces every broker address and nothing else.
pub(super) fn route(input: &[u8]) -> bool {
    drop((route::kv_keys(input), route::ids_are_quoted(input)));
    let queues = route::queues(input).ok();
    let Ok(rewritten) = route::rewrite(input, &ToProxy) else { return false };
    let brokers = route::broker_addresses(input).unwrap();
    let mapped = route::broker_addresses(&rewritten).unwrap();
    assert!(mapped.keys().eq(brokers.keys()) && mapped.values().all(|it| it == "proxy:1"));
    assert_eq!(route::queues(&rewritten).ok(), queues);
    for quoted in [true, false] {
        if let Ok(converted) = route::with_ids_quoted(input, quoted) {
            assert_eq!(route::broker_addresses(&converted).unwrap(), brokers);
        }
    }
    true
}

/// An imported message can be exported and imported again without a change.
pub(super) fn import_line(input: &[u8]) -> bool {
    let Ok(first) = export_format::read(input, None, NOW_MS) else { return false };
    let held = Held { id: TimerId(64), hold: first.hold };
    let mut lines = [Vec::new(), Vec::new()];
    export_format::write(&held, None, &mut lines[0]).unwrap();
    export_format::write_backup(&held, None, &mut lines[1]).unwrap();
    for line in lines {
        let again = export_format::read(line.trim_ascii_end(), None, NOW_MS).unwrap().hold;
        let hold = &held.hold;
        assert_eq!((again.due_ms, &again.lane, &again.body), (hold.due_ms, &hold.lane, &hold.body));
        assert_eq!(again.unique_key, hold.unique_key);
        stored::decode(&again.header).unwrap();
    }
    true
}

/// The occurrences of a rule increase and stay within its bounds. Properties may follow the rule.
pub(super) fn series_rule(input: &[u8]) -> bool {
    const PREFIX: &[u8] = b"SCHEDULE_NAME\x01n\x02SCHEDULE_MODE\x01repeat\x02SCHEDULE_REPEAT\x01";
    let request = send(310, &[PREFIX, input].concat(), b"x");
    let Ok(rule) = Recurrence::of_registration(&request.header) else { return false };
    let mut after_ms = NOW_MS;
    for _ in 0..4 {
        let Some(next_ms) = rule.next_after(after_ms) else { break };
        assert!(next_ms > after_ms);
        assert!(rule.start_ms.is_none_or(|start_ms| start_ms <= next_ms));
        assert!(rule.until_ms.is_none_or(|until_ms| next_ms <= until_ms));
        assert!(rule.has_occurrence_at(next_ms));
        after_ms = next_ms;
    }
    true
}
