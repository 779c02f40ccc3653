//! Finds and replaces broker addresses in name server responses, preserving all other bytes.
//!
//! Covers the bodies of GET_ROUTEINFO_BY_TOPIC (105), GET_BROKER_CLUSTER_INFO (106) and
//! GET_SYSTEM_TOPIC_LIST_FROM_NS (304). Keys are quoted or unquoted depending on the client
//! version. Only address strings are replaced, so the response keeps the format that the client
//! expects: no whitespace is added (the Go client splits `brokerAddrs` at commas and colons), and
//! fields from newer versions are preserved.
//!
//! Used by the name server facade and for broker discovery. An [`AddressMapper`] supplies the
//! replacement addresses.

mod queue_mapping;
mod write_queues;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use bytes::Bytes;

pub(crate) use self::queue_mapping::QueueMapping;
pub(crate) use self::write_queues::{NEW_TOPIC_QUEUES, write_queues};
use super::json::{JsonError, Reader, Text, write_string};

/// Identifies one broker instance. State files use the names of its fields.
#[derive(
    Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct BrokerId {
    /// Cluster name.
    pub cluster: String,
    /// Broker name, which identifies its queues.
    pub name: String,
    /// 0 is the master.
    pub id: i64,
}

/// A response body that cannot be parsed or rewritten.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unreadable route body: {0}")]
pub struct RouteError(pub String);

impl From<JsonError> for RouteError {
    fn from(error: JsonError) -> Self {
        Self(error.to_string())
    }
}

/// Every broker address in a 105 or 106 body.
pub fn broker_addresses(body: &[u8]) -> Result<BTreeMap<BrokerId, String>, RouteError> {
    let brokers = find_addresses(body)?.brokers;
    brokers.into_iter().map(|(broker, address)| Ok((broker, utf8(&address)?))).collect()
}

/// Replaces every broker address with the proxy endpoint from `mapper`: the values of `brokerAddrs`
/// (105, 106), the keys of `filterServerTable` (105) and `brokerAddr` (304).
///
/// Entries of `brokerAddrs` are mapped by broker id. The others are mapped by address, using the
/// brokers in this body first, since it may be older than the mapper's table. An unknown address is
/// an error, so a real address never reaches a client.
pub fn rewrite(body: &[u8], mapper: &dyn AddressMapper) -> Result<Vec<u8>, RouteError> {
    let BodyAddresses { brokers, others } = find_addresses(body)?;
    let (mut replacements, mut in_body) = (Vec::new(), BTreeMap::new());
    for (broker, address) in brokers {
        let real = utf8(&address)?;
        let replacement = mapper.by_id(&broker).ok_or_else(|| no_endpoint(&real))?;
        replacements.push((address.span(), json_string(&replacement)));
        in_body.insert(real, replacement);
    }
    for address in others {
        let real = utf8(&address)?;
        let known = in_body.get(&real).cloned().or_else(|| mapper.by_address(&real));
        let replacement = known.ok_or_else(|| no_endpoint(&real))?;
        replacements.push((address.span(), json_string(&replacement)));
    }
    Ok(splice(body, replacements))
}

fn no_endpoint(address: &str) -> RouteError {
    RouteError(format!("no proxy endpoint for {address}"))
}

/// Returns `body` with each byte range replaced.
fn splice(body: &[u8], mut replacements: Vec<(Range<usize>, String)>) -> Vec<u8> {
    // Replacements are not collected in body order.
    replacements.sort_by_key(|(span, _)| span.start);
    let mut out = Vec::with_capacity(body.len() + 16 * replacements.len());
    let mut copied = 0;
    for (span, replacement) in replacements {
        out.extend_from_slice(body.get(copied..span.start).unwrap_or_default());
        out.extend_from_slice(replacement.as_bytes());
        copied = span.end;
    }
    out.extend_from_slice(body.get(copied..).unwrap_or_default());
    out
}

fn json_string(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len() + 2);
    write_string(text.as_bytes(), &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

/// Maps real brokers to the proxy's endpoints.
pub trait AddressMapper {
    /// `host:port` of the listener for this broker.
    fn by_id(&self, broker: &BrokerId) -> Option<String>;
    /// `host:port` of the listener for this real address.
    fn by_address(&self, address: &str) -> Option<String>;
}

// === broker ids as keys ===

/// Whether the ids in `brokerAddrs` of a 105 body are quoted; `None` if there are no ids.
pub fn ids_are_quoted(body: &[u8]) -> Result<Option<bool>, RouteError> {
    let first = broker_datas(body)?.into_iter().flat_map(|data| data.replicas).next();
    Ok(first.map(|(id, _)| id.quote().is_some()))
}

/// Adds or removes the quotes around the ids in `brokerAddrs` of a 105 body, so that a body fetched
/// for one client can be served to a client that expects the other format.
pub fn with_ids_quoted(body: &[u8], quoted: bool) -> Result<Vec<u8>, RouteError> {
    let mut replacements = Vec::new();
    for (id, _) in broker_datas(body)?.into_iter().flat_map(|data| data.replicas) {
        if id.quote().is_some() != quoted {
            // Only numbers mean the same without quotes.
            parse_id(&id)?;
            let number = utf8(&id)?;
            replacements.push((id.span(), if quoted { json_string(&number) } else { number }));
        }
    }
    Ok(splice(body, replacements))
}

/// Replaces each `brokerAddrs` of a 105 body with that broker's entries in `current`. Brokers
/// without an entry, the quoting of ids and all other bytes are unchanged.
pub(crate) fn with_replicas(
    body: &[u8],
    current: &BTreeMap<BrokerId, String>,
) -> Result<Vec<u8>, RouteError> {
    let quote = if ids_are_quoted(body)? == Some(true) { "\"" } else { "" };
    let mut replacements = Vec::new();
    for BrokerData { name, cluster, replicas_span, .. } in broker_datas(body)? {
        let Some(name) = name else { continue };
        let replica = |id| BrokerId { cluster: cluster.clone(), name: name.clone(), id };
        let entries: Vec<_> = current
            .range(replica(i64::MIN)..=replica(i64::MAX))
            .map(|(it, address)| format!("{quote}{}{quote}:{}", it.id, json_string(address)))
            .collect();
        if !entries.is_empty()
            && let Some(span) = replicas_span
        {
            replacements.push((span, json_object(entries)));
        }
    }
    Ok(splice(body, replacements))
}

fn json_object(members: impl IntoIterator<Item = String>) -> String {
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

/// Builds a 106 body in the format of a 4.x name server: compact, with unquoted ids.
pub fn cluster_body(brokers: &BTreeMap<BrokerId, String>) -> Vec<u8> {
    let mut tables = BTreeMap::<&str, (&str, Vec<String>)>::new();
    let mut clusters = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (broker, address) in brokers {
        clusters.entry(&broker.cluster).or_default().insert(&broker.name);
        let (_, addresses) = tables.entry(&broker.name).or_insert((&broker.cluster, Vec::new()));
        addresses.push(format!("{}:{}", broker.id, json_string(address)));
    }
    let tables = tables.into_iter().map(|(name, (cluster, addresses))| {
        let (name, cluster) = (json_string(name), json_string(cluster));
        let addresses = json_object(addresses);
        format!(r#"{name}:{{"brokerAddrs":{addresses},"brokerName":{name},"cluster":{cluster}}}"#)
    });
    let clusters = clusters.into_iter().map(|(cluster, names)| {
        let names: Vec<_> = names.into_iter().map(json_string).collect();
        format!("{}:[{}]", json_string(cluster), names.join(","))
    });
    let (tables, clusters) = (json_object(tables), json_object(clusters));
    format!(r#"{{"brokerAddrTable":{tables},"clusterAddrTable":{clusters}}}"#).into_bytes()
}

/// One entry of `queueDatas`: a topic's queues on one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueData {
    /// Broker name.
    pub broker: String,
    /// The number of write queues.
    pub write_queues: i32,
    /// Permission bits: 4 read, 2 write.
    pub perm: i32,
}

impl QueueData {
    /// Whether the topic has write permission and at least one write queue on this broker.
    pub(crate) fn is_writable(&self) -> bool {
        const WRITE: i32 = 2;
        self.perm & WRITE != 0 && self.write_queues > 0
    }

    /// Whether this broker creates unknown topics as copies of this one, as it does from `TBW102`.
    pub(crate) fn is_template(&self) -> bool {
        const INHERIT: i32 = 1;
        self.perm & INHERIT != 0
    }
}

/// The queues of a topic, from a 105 body.
pub fn queues(body: &[u8]) -> Result<Vec<QueueData>, RouteError> {
    Ok(read_list(body, "queueDatas", queue_data)?.into_iter().map(|(data, _)| data).collect())
}

/// Reads one entry, with its number of read queues.
fn queue_data(reader: &mut Reader<'_>) -> Result<(QueueData, i32), RouteError> {
    let mut broker = None;
    let (mut read_queues, mut write_queues, mut perm) = (None, 0, 0);
    for_each_field(reader, &mut |reader, key| {
        match key {
            b"brokerName" => broker = text(reader)?,
            b"writeQueueNums" => write_queues = number(reader)?,
            b"readQueueNums" => read_queues = text(reader)?.and_then(|it| it.parse().ok()),
            b"perm" => perm = number(reader)?,
            _ => reader.skip()?,
        }
        Ok(())
    })?;
    let broker = broker.ok_or_else(|| RouteError("queueDatas entry has no brokerName".into()))?;
    Ok((QueueData { broker, write_queues, perm }, read_queues.unwrap_or(0)))
}

/// Like [`queues`], each with the number of queues for which its broker accepts sends. This is the
/// larger of the read and write counts, which differ while a topic is resized.
pub(crate) fn queues_with_counts(body: &[u8]) -> Result<Vec<(QueueData, i32)>, RouteError> {
    let mut entries = read_list(body, "queueDatas", queue_data)?;
    entries.iter_mut().for_each(|(data, count)| *count = data.write_queues.max(*count));
    Ok(entries)
}

/// The count of [`queues_with_counts`] for one broker.
pub(crate) fn queue_count(body: &[u8], broker: &str) -> Option<i32> {
    find_queue_count(&queues_with_counts(body).ok()?, broker)
}

/// Like [`queue_count`], for a body that is already parsed.
pub(crate) fn find_queue_count(entries: &[(QueueData, i32)], broker: &str) -> Option<i32> {
    entries.iter().find(|(data, _)| data.broker == broker).map(|(_, count)| *count)
}

/// The keys of the KV table in a GET_KVLIST_BY_NAMESPACE (219) response.
pub fn kv_keys(body: &[u8]) -> Result<HashSet<Bytes>, RouteError> {
    let mut keys = HashSet::new();
    for_each_member(body, &mut |reader, key| match key {
        b"table" => for_each_field(reader, &mut |reader, key| {
            keys.insert(Bytes::copy_from_slice(key));
            Ok(reader.skip()?)
        }),
        _ => Ok(reader.skip()?),
    })?;
    Ok(keys)
}

// === locating addresses ===

/// The addresses in a body, with their positions.
struct BodyAddresses<'a> {
    /// The values of `brokerAddrs`.
    brokers: Vec<(BrokerId, Text<'a>)>,
    /// `brokerAddr`, and the keys of `filterServerTable`.
    others: Vec<Text<'a>>,
}

/// Finds every address of a 105, 106 or 304 body.
fn find_addresses(body: &[u8]) -> Result<BodyAddresses<'_>, RouteError> {
    let (mut brokers, mut others) = (Vec::new(), Vec::new());
    for_each_member(body, &mut |reader, key| match key {
        b"brokerDatas" => for_each_value(reader, &mut |it| read_replicas(it, &mut brokers)),
        b"brokerAddrTable" => for_each_field(reader, &mut |it, _| read_replicas(it, &mut brokers)),
        b"filterServerTable" if reader.null() => Ok(()),
        b"filterServerTable" => reader.object(|reader, broker| {
            others.push(broker);
            Ok(reader.skip()?)
        }),
        b"brokerAddr" => {
            others.extend(reader.text()?);
            Ok(())
        }
        _ => Ok(reader.skip()?),
    })?;
    Ok(BodyAddresses { brokers, others })
}

/// One `{"brokerAddrs":{id:"host:port"},"brokerName":..,"cluster":..}`.
#[derive(Default)]
struct BrokerData<'a> {
    name: Option<String>,
    cluster: String,
    /// The ids and addresses in `brokerAddrs`.
    replicas: Vec<(Text<'a>, Option<Text<'a>>)>,
    replicas_span: Option<Range<usize>>,
}

fn broker_data<'a>(reader: &mut Reader<'a>) -> Result<BrokerData<'a>, RouteError> {
    let mut data = BrokerData::default();
    for_each_field(reader, &mut |reader, key| {
        match key {
            b"brokerAddrs" if reader.null() => {}
            b"brokerAddrs" => {
                data.replicas_span = reader.clone().text()?.map(|object| object.span());
                reader.object(|reader, id| reader.text().map(|it| data.replicas.push((id, it))))?;
            }
            b"brokerName" => data.name = text(reader)?,
            b"cluster" => data.cluster = text(reader)?.unwrap_or_default(),
            _ => reader.skip()?,
        }
        Ok(())
    })?;
    Ok(data)
}

fn broker_datas(body: &[u8]) -> Result<Vec<BrokerData<'_>>, RouteError> {
    read_list(body, "brokerDatas", broker_data)
}

fn parse_id(id: &Text<'_>) -> Result<i64, RouteError> {
    utf8(id)?.parse().map_err(|_| RouteError("broker id is not an integer".to_owned()))
}

/// Adds every address of the next broker to `found`.
fn read_replicas<'a>(
    reader: &mut Reader<'a>,
    found: &mut Vec<(BrokerId, Text<'a>)>,
) -> Result<(), RouteError> {
    let BrokerData { name, cluster, replicas, .. } = broker_data(reader)?;
    let mut addresses = Vec::new();
    for (id, address) in replicas {
        let address = address.ok_or_else(|| RouteError("broker address is null".to_owned()))?;
        addresses.push((parse_id(&id)?, address));
    }
    let name = name.ok_or_else(|| RouteError("broker entry has no brokerName".to_owned()))?;
    for (id, address) in addresses {
        found.push((BrokerId { cluster: cluster.clone(), name: name.clone(), id }, address));
    }
    Ok(())
}

// === reading ===

type MemberVisitor<'m, 'a> = &'m mut dyn FnMut(&mut Reader<'a>, &[u8]) -> Result<(), RouteError>;

/// Reads the entries of the top-level array `name`.
fn read_list<'a, T>(
    body: &'a [u8],
    name: &str,
    read: fn(&mut Reader<'a>) -> Result<T, RouteError>,
) -> Result<Vec<T>, RouteError> {
    let mut entries = Vec::new();
    for_each_member(body, &mut |reader, key| match key == name.as_bytes() {
        true => for_each_value(reader, &mut |reader| read(reader).map(|it| entries.push(it))),
        false => Ok(reader.skip()?),
    })?;
    Ok(entries)
}

/// Calls `member` for each top-level member. It must read or skip the value.
fn for_each_member<'a>(body: &'a [u8], member: MemberVisitor<'_, 'a>) -> Result<(), RouteError> {
    let mut reader = Reader::new(body);
    reader.object(|reader, key| member(reader, &key.bytes()?))?;
    Ok(reader.end()?)
}

/// Calls `member` for each member of the next object. Null is treated as an empty object.
fn for_each_field<'a>(
    reader: &mut Reader<'a>,
    member: MemberVisitor<'_, 'a>,
) -> Result<(), RouteError> {
    if reader.null() {
        return Ok(());
    }
    reader.object(|reader, key| member(reader, &key.bytes()?))
}

/// Calls `item` for each value of the next array. Null is treated as an empty array.
fn for_each_value<'a>(
    reader: &mut Reader<'a>,
    item: &mut dyn FnMut(&mut Reader<'a>) -> Result<(), RouteError>,
) -> Result<(), RouteError> {
    if reader.null() {
        return Ok(());
    }
    reader.array(|reader| item(reader))
}

fn text(reader: &mut Reader<'_>) -> Result<Option<String>, RouteError> {
    reader.text()?.map(|text| utf8(&text)).transpose()
}

fn utf8(text: &Text<'_>) -> Result<String, RouteError> {
    String::from_utf8(text.bytes()?.into_owned())
        .map_err(|_| RouteError(format!("invalid UTF-8 at byte {}", text.span().start)))
}

fn number(reader: &mut Reader<'_>) -> Result<i32, RouteError> {
    let text = text(reader)?.unwrap_or_default();
    text.parse().map_err(|_| RouteError(format!("{text:?} is not an integer")))
}

#[cfg(test)]
mod tests;
