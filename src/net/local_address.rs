//! Recognizes the addresses of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Whether the kernel would use `ip` as the source address to reach `ip`. Nothing is sent. A
/// successful bind is not enough, because `ip_nonlocal_bind` allows any address.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    // IPv4 may choose another local source, but checks a bound one. IPv6 does neither.
    let source = if ip.is_ipv4() { ip } else { Ipv6Addr::UNSPECIFIED.into() };
    let Ok(socket) = UdpSocket::bind((source, 0)) else { return false };
    socket.connect((ip, 9)).is_ok() && socket.local_addr().is_ok_and(|it| it.ip() == ip)
}

/// Whether a connection from `peer` to `local` comes from this machine. Other loopback addresses do
/// not count, because service meshes relay remote clients from them.
pub(crate) fn is_same_host(peer: IpAddr, local: IpAddr) -> bool {
    let (peer, local) = (peer.to_canonical(), local.to_canonical());
    peer == local || (peer == Ipv4Addr::LOCALHOST && local.is_loopback())
}

/// Whether a connection to `target` reaches the local `listener` without any forwarding.
pub(crate) fn reaches_directly(target: SocketAddr, listener: SocketAddr) -> bool {
    target == listener
        || (listener.ip().is_unspecified()
            && target.port() == listener.port()
            && is_local(target.ip()))
}
