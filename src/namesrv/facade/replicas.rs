//! Updates the replica lists of a cached route.
//!
//! A route cached during an election has no master, so producers could not use it, and it lists
//! the new leader under a follower id whose port is closed.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::remoting::json::Reader;
use crate::remoting::route::{BrokerId, RouteError, ids_are_quoted};
use crate::upstream::cluster::replica_ids;

/// The route with each `brokerAddrs` replaced by that broker's entries in `current`. Brokers
/// without an entry, the quoting of ids and all other bytes are unchanged.
pub(super) fn replace(
    route: &[u8],
    current: &BTreeMap<BrokerId, String>,
) -> Result<Vec<u8>, RouteError> {
    let quote = if ids_are_quoted(route)? == Some(true) { "\"" } else { "" };
    let mut lists = Vec::new();
    Reader::new(route).object(|reader, key| match &*key.bytes()? {
        b"brokerDatas" if reader.null() => Ok(()),
        b"brokerDatas" => {
            reader.array(|reader| read_addrs_span(reader).map(|list| lists.extend(list)))
        }
        _ => Ok(reader.skip()?),
    })?;
    let mut updated = route.to_vec();
    // Back to front, so that the remaining spans stay valid.
    for (broker, span) in lists.into_iter().rev() {
        let entries = current.range(replica_ids(&broker)).map(|(replica, address)| {
            format!("{quote}{}{quote}:{}", replica.id, serde_json::Value::from(address.as_str()))
        });
        let entries = entries.collect::<Vec<_>>().join(",");
        if !entries.is_empty() {
            updated.splice(span, format!("{{{entries}}}").into_bytes());
        }
    }
    Ok(updated)
}

/// Reads one element of `brokerDatas`: the broker, and the span of its `brokerAddrs`.
fn read_addrs_span(
    reader: &mut Reader<'_>,
) -> Result<Option<(BrokerId, Range<usize>)>, RouteError> {
    let mut broker = BrokerId { cluster: String::new(), name: String::new(), id: 0 };
    let mut span = None;
    reader.object::<RouteError>(|reader, key| {
        let Some(value) = reader.text()? else { return Ok(()) };
        match &*key.bytes()? {
            b"brokerAddrs" => span = Some(value.span()),
            b"brokerName" => broker.name = String::from_utf8_lossy(&value.bytes()?).into_owned(),
            b"cluster" => broker.cluster = String::from_utf8_lossy(&value.bytes()?).into_owned(),
            _ => {}
        }
        Ok(())
    })?;
    Ok(span.map(|span| (broker, span)))
}
