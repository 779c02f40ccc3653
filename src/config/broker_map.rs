//! `--broker-map`: fixed local ports for specific brokers.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::Invalid;

/// A broker's VIP channel port is its port minus this offset (`MixAll.brokerVIPChannel`).
pub const VIP: u16 = 2;

const EXPECTED_SYNTAX: &str = "expected comma-separated entries NAME:ID=PORT with ID 0 for the master and a PORT from 3 to \
     65535 (a broker uses PORT and PORT-2), such as broker-a:0=20011,broker-a:1=20015";

/// Pinned ports by broker name and id. No two of them overlap.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerMap(BTreeMap<(String, i64), u16>);

impl BrokerMap {
    /// The broker name, id and port of each entry.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, i64, u16)> {
        self.0.iter().map(|((name, id), port)| (name.as_str(), *id, *port))
    }

    /// The port pinned for this broker.
    pub fn port(&self, name: &str, id: i64) -> Option<u16> {
        self.0.get(&(name.to_owned(), id)).copied()
    }

    /// Whether `port` or its VIP channel port belongs to a pinned broker.
    pub fn touches(&self, port: u16) -> bool {
        self.0.values().any(|pinned| overlap(*pinned, port))
    }

    /// The entry that uses `port`, formatted as `NAME:ID=PORT`.
    pub(super) fn entry_using(&self, port: u16) -> Option<String> {
        let mut pins = self.0.iter();
        let (broker, pinned) =
            pins.find(|(_, pinned)| **pinned == port || **pinned - VIP == port)?;
        Some(format_entry(broker, *pinned))
    }
}

/// Whether two brokers on these ports would conflict, including their VIP channel ports.
fn overlap(one: u16, other: u16) -> bool {
    matches!(one.abs_diff(other), 0 | VIP)
}

fn format_entry((name, id): &(String, i64), port: u16) -> String {
    format!("{name}:{id}={port}")
}

impl FromStr for BrokerMap {
    type Err = Invalid;

    /// Parses comma-separated `NAME:ID=PORT` entries. An empty string gives an empty map.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let mut map = BTreeMap::new();
        if text.is_empty() {
            return Ok(Self(map));
        }
        // Accept a trailing separator, as in name server lists.
        let entries = text.strip_suffix(',').unwrap_or(text).split(',');
        for (i, text) in entries.enumerate() {
            let invalid = |why: &str| Invalid(format!("entry {} ({text:?}) {why}", i + 1));
            let (broker, port) = parse_entry(text)
                .ok_or_else(|| invalid(&format!("is invalid: {EXPECTED_SYNTAX}")))?;
            if map.contains_key(&broker) {
                return Err(invalid("repeats a broker; list each broker only once"));
            }
            let other = map.iter().find(|(_, other)| overlap(**other, port));
            if let Some((other, at)) = other {
                let other = format_entry(other, *at);
                return Err(invalid(&format!(
                    "overlaps {other}: a broker uses PORT and PORT-2, so ports must not be equal \
                     or differ by 2"
                )));
            }
            map.insert(broker, port);
        }
        Ok(Self(map))
    }
}

fn parse_entry(text: &str) -> Option<((String, i64), u16)> {
    let (broker, port) = text.rsplit_once('=')?;
    let (name, id) = broker.rsplit_once(':')?;
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    // These characters in a name indicate a malformed entry.
    let bad_name = name.is_empty() || name.contains(['=', ';', ' ']);
    let id = id.parse().ok().filter(|_| digits(id) && !bad_name)?;
    let port = port.parse().ok().filter(|at| digits(port) && *at > VIP)?;
    Some(((name.to_owned(), id), port))
}

impl fmt::Display for BrokerMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<_> =
            self.0.iter().map(|(broker, port)| format_entry(broker, *port)).collect();
        f.write_str(&entries.join(","))
    }
}
