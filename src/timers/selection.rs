//! Which held messages a list, count, export or cancel concerns.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use memchr::memmem;

use crate::api::selection::SeriesFilter;
use crate::clock::EpochMs;
use crate::remoting::stored;
use crate::store::{Filter, Hold, producer_keys};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// What the indexes can tell.
    pub(crate) filter: Filter,
    pub(crate) criteria: RecordCriteria,
}

/// The criteria that need a message's record. The default matches every message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecordCriteria {
    pub(crate) tag: Option<String>,
    pub(crate) sent_ms: Option<Range<EpochMs>>,
    /// A canonical address, and optionally its port.
    pub(crate) client: Option<(IpAddr, Option<u16>)>,
    pub(crate) contains: Option<String>,
    pub(crate) series: SeriesFilter,
}

impl RecordCriteria {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn matches(&self, hold: &Hold) -> bool {
        self.sent_ms.as_ref().is_none_or(|range| range.contains(&hold.accepted_ms))
            && self.contains.as_ref().is_none_or(|text| contains(hold, text.as_bytes()))
            && self.client.is_none_or(|(ip, port)| is_from(hold, ip, port))
            && self.tag.as_ref().is_none_or(|tag| stored::tag(&hold.header) == Some(tag.as_bytes()))
            && match self.series {
                SeriesFilter::Include => true,
                SeriesFilter::Exclude => !hold.is_series(),
                SeriesFilter::Only => hold.is_series(),
            }
    }
}

/// The proxy's own marks among the keys do not count. Nor does the unique key, whose random digits
/// would match an order's number by chance.
fn contains(hold: &Hold, text: &[u8]) -> bool {
    let name = hold.name().unwrap_or_default().as_bytes();
    let fields = [producer_keys(&hold.keys), name];
    fields.into_iter().any(|field| memmem::find(field, text).is_some())
}

fn is_from(hold: &Hold, ip: IpAddr, port: Option<u16>) -> bool {
    hold.client.parse::<SocketAddr>().is_ok_and(|client| {
        client.ip().to_canonical() == ip && port.is_none_or(|port| port == client.port())
    })
}
