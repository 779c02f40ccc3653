//! Chooses and binds port pairs: P, which routes advertise, and P-2, which clients derive from it
//! for the VIP channel.
//!
//! A range is divided into groups of four ports. Each group has two pairs, (P, P-2) and (P+1, P-1),
//! so no assignment leaves an unusable gap.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use tokio::net::{TcpListener, TcpSocket};

use super::{EndpointError, EndpointListener};
use crate::config::BrokerPorts;
use crate::config::broker_map::{BrokerMap, VIP};
use crate::remoting::route::BrokerId;

/// The listen backlog, in connections.
pub(crate) const LISTEN_BACKLOG: u32 = 1024;
/// How many ephemeral ports to try when no range is configured.
const MAX_EPHEMERAL_ATTEMPTS: usize = 256;
/// Dubbo providers listen on 20880, and further ones on the next ports. They may start later.
const DUBBO_PORTS: RangeInclusive<u16> = 20_880..=20_899;

#[derive(Debug)]
pub(super) struct PortAllocator {
    ip: IpAddr,
    range: BrokerPorts,
    map: BrokerMap,
    bound: BTreeSet<u16>,
    /// Leads from each port to the one for external clients.
    external_offset: Option<i16>,
}

/// A broker's main and VIP ports.
#[derive(Debug)]
pub(super) struct PortPair {
    pub(super) port: u16,
    /// Their listeners, followed by those for external clients.
    pub(super) listeners: Vec<[EndpointListener; 2]>,
}

impl PortAllocator {
    pub(super) fn new(ip: IpAddr, range: BrokerPorts, map: BrokerMap, offset: Option<i16>) -> Self {
        Self { ip, range, map, bound: BTreeSet::new(), external_offset: offset }
    }

    /// Binds the pair pinned for `broker`. Without a pin, tries its saved pair, then any pair that
    /// is not assigned or pinned to another broker.
    pub(super) fn open(
        &mut self,
        broker: &BrokerId,
        assigned: &BTreeMap<BrokerId, u16>,
    ) -> Result<PortPair, EndpointError> {
        if let Some(port) = self.map.port(&broker.name, broker.id) {
            return self.bind(port).ok_or_else(|| EndpointError::Pinned {
                broker: broker.name.clone(),
                id: broker.id,
                port,
            });
        }
        // If the saved port is now one for external clients, it keeps its broker.
        if let Some(&saved) = assigned.get(broker)
            && let internal = saved.wrapping_sub_signed(self.external_offset.unwrap_or(0))
            && let Some(port) = [saved, internal].into_iter().find(|it| self.allows(*it))
            && let Some(pair) = self.bind(port)
        {
            return Ok(pair);
        }
        let others = assigned.iter().filter(|(other, _)| *other != broker);
        let reserved: BTreeSet<u16> =
            others.flat_map(|(_, &port)| [port, port.saturating_sub(VIP)]).collect();
        let map = self.map.clone();
        let is_free = |port: &u16| {
            !reserved.contains(port) && !reserved.contains(&(port - VIP)) && !map.touches(*port)
        };
        let pair = match self.range {
            BrokerPorts::Range(first, last) => {
                let mut candidates = candidates(first, last, hash(broker), self.external_offset);
                candidates.find_map(|port| is_free(&port).then(|| self.bind(port)).flatten())
            }
            BrokerPorts::Any => (0..MAX_EPHEMERAL_ATTEMPTS).find_map(|_| self.bind_any(is_free)),
        };
        pair.ok_or_else(|| EndpointError::NoPorts {
            broker: broker.name.clone(),
            cluster: broker.cluster.clone(),
            id: broker.id,
        })
    }

    /// Makes a pair available again. Its listeners are closed, or about to be.
    pub(super) fn mark_free(&mut self, port: u16) {
        self.bound.remove(&port);
        self.bound.remove(&(port - VIP));
    }

    fn allows(&self, port: u16) -> bool {
        if self.map.touches(port) {
            return false;
        }
        match self.range {
            BrokerPorts::Any => port > VIP,
            BrokerPorts::Range(first, last) => {
                port <= last && port.checked_sub(VIP).is_some_and(|vip| vip >= first)
            }
        }
    }

    fn bind(&mut self, port: u16) -> Option<PortPair> {
        let vip_port = port.checked_sub(VIP).filter(|vip| *vip > 0)?;
        if self.bound.contains(&port) || self.bound.contains(&vip_port) {
            return None;
        }
        let external = self.external_offset.map(|offset| port.wrapping_add_signed(offset));
        let pairs =
            [port].into_iter().chain(external).map(|it| self.with_vip(self.listen(it)?, it));
        let listeners = pairs.collect::<Option<_>>()?;
        self.bound.extend([port, vip_port]);
        Some(PortPair { port, listeners })
    }

    fn bind_any(&mut self, is_free: impl Fn(&u16) -> bool) -> Option<PortPair> {
        let main = self.listen(0)?;
        let port = main.local_addr().ok()?.port();
        let vip_port = port.checked_sub(VIP).filter(|vip| *vip > 0)?;
        if !is_free(&port) {
            return None;
        }
        let listeners = vec![self.with_vip(main, port)?];
        self.bound.extend([port, vip_port]);
        Some(PortPair { port, listeners })
    }

    fn with_vip(&self, main: TcpListener, port: u16) -> Option<[EndpointListener; 2]> {
        let vip =
            EndpointListener { listener: self.listen(port - VIP)?, port: port - VIP, vip: true };
        Some([EndpointListener { listener: main, port, vip: false }, vip])
    }

    fn listen(&self, port: u16) -> Option<TcpListener> {
        let address = SocketAddr::new(self.ip, port);
        match bind(address).and_then(|socket| socket.listen(LISTEN_BACKLOG)) {
            Ok(listener) => Some(listener),
            Err(err)
                if matches!(err.kind(), ErrorKind::AddrInUse | ErrorKind::PermissionDenied) =>
            {
                tracing::debug!(%address, %err, "port is unavailable");
                None
            }
            Err(err) => {
                tracing::warn!(%address, %err, "cannot listen on a broker port");
                None
            }
        }
    }
}

/// Reserves a port without listening on it, so connections to it are refused.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Allow rebinding while old connections are open or in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// The main ports of all non-overlapping pairs in the range, starting at a position set by `hash`.
/// Those that would occupy a port of Dubbo come last.
pub(super) fn candidates(
    first: u16,
    last: u16,
    hash: u32,
    external_offset: Option<i16>,
) -> impl Iterator<Item = u16> {
    let mut all: Vec<u16> =
        (first..=last).filter(|port| (port - first) % 4 >= VIP && port - VIP > 0).collect();
    let start = (hash as usize).checked_rem(all.len()).unwrap_or(0);
    all.rotate_left(start);
    all.sort_by_key(|&port| {
        let external = port.wrapping_add_signed(external_offset.unwrap_or(0));
        let occupied = [port, port - VIP, external, external.wrapping_sub(VIP)];
        occupied.iter().any(|it| DUBBO_PORTS.contains(it))
    });
    all.into_iter()
}

/// A hash that is stable across machines and releases.
pub(super) fn hash(broker: &BrokerId) -> u32 {
    let text = format!("{}\0{}\0{}", broker.cluster, broker.name, broker.id);
    crc32fast::hash(text.as_bytes())
}
