//! Recognizes the proxy in a list of name servers. Operators publish it there for their clients.

use std::net::{IpAddr, SocketAddr};

use crate::net::dns;
use crate::net::local_address::is_local;

/// Where clients reach this proxy as their name server.
#[derive(Debug, Clone)]
pub(crate) struct OwnAddress {
    /// The bound address of `--listen`.
    pub(crate) listen: SocketAddr,
    /// The host of `--advertise`.
    pub(crate) advertise: String,
}

impl OwnAddress {
    /// Removes this proxy and other proxies from the list, so that they do not query each other. If
    /// this proxy is listed, the list is meant for clients, and all entries with its port are
    /// proxies.
    pub(super) async fn without_proxies(&self, mut addresses: Vec<String>) -> Vec<String> {
        let mut is_listed = false;
        for address in addresses.iter().filter(|address| self.has_own_port(address)) {
            is_listed = is_listed || self.has_own_host(address).await;
        }
        addresses.retain(|address| !(is_listed && self.has_own_port(address)));
        addresses
    }

    fn has_own_port(&self, address: &str) -> bool {
        address.rsplit_once(':').is_some_and(|(_, port)| port.parse() == Ok(self.listen.port()))
    }

    async fn has_own_host(&self, address: &str) -> bool {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        if host.trim_matches(['[', ']']).eq_ignore_ascii_case(&self.advertise) {
            return true;
        }
        let mut resolved = dns::resolve(address, dns::REFRESH_WAIT).await.into_iter().flatten();
        resolved.any(|it| self.is_own_ip(it.ip().to_canonical()))
    }

    fn is_own_ip(&self, ip: IpAddr) -> bool {
        ip == self.listen.ip()
            || ip.is_unspecified()
            || self.advertise.parse() == Ok(ip)
            || (self.listen.ip().is_unspecified() && is_local(ip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn removes_the_proxy_under_any_name_and_the_others_on_its_port() {
        for (listen, listed, expected) in [
            ("127.0.0.1:9877", "127.0.0.1:9877;127.0.0.1:9876", "127.0.0.1:9876"),
            ("127.0.0.1:9877", "localhost:9877;127.0.0.2:9877;127.0.0.3:9876", "127.0.0.3:9876"),
            ("127.0.0.1:9877", "PROXY.example:9877", ""),
            ("0.0.0.0:9877", "127.0.0.9:9877", ""),
            ("127.0.0.1:9876", "127.0.0.2:9876", "127.0.0.2:9876"),
        ] {
            let own =
                OwnAddress { listen: listen.parse().unwrap(), advertise: "proxy.example".into() };
            let listed = listed.split(';').map(str::to_owned).collect();
            assert_eq!(own.without_proxies(listed).await.join(";"), expected);
        }
    }
}
