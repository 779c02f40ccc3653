//! Settings for clients that connect through NAT or a load balancer.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::topics::{join, split};
use super::{BrokerPorts, Invalid, Settings};

/// Where external clients reach a proxy's broker ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExternalAddress {
    /// Its `--external-advertise`.
    pub(crate) host: String,
    /// Is added to each port, modulo 65536.
    pub(crate) port_offset: i16,
}

/// A second name server port, whose routes have another host and other port numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExternalListener {
    pub(crate) listen: SocketAddr,
    pub(crate) address: ExternalAddress,
    /// The external ports. They lead to `local_ports`.
    pub(crate) broker_ports: BrokerPorts,
    /// The broker ports that only external clients use. A port is all that tells them from the
    /// others, and some consumers lose a failed message unless the proxy recognizes them.
    pub(crate) local_ports: BrokerPorts,
}

impl ExternalListener {
    pub(crate) fn new(
        listen: SocketAddr,
        host: String,
        broker_ports: BrokerPorts,
        local_ports: BrokerPorts,
        settings: &Settings,
    ) -> Result<Self, Invalid> {
        let port_offset = offset(settings.broker_ports, broker_ports);
        let address = ExternalAddress { host, port_offset };
        let this = Self { listen, address, broker_ports, local_ports };
        this.check(settings).map(|()| this)
    }

    /// What to add to a broker port to get the one for external clients.
    pub(crate) fn local_offset(&self, settings: &Settings) -> i16 {
        offset(settings.broker_ports, self.local_ports)
    }

    pub(crate) fn is_local_port(&self, port: u16) -> bool {
        matches!(self.local_ports, BrokerPorts::Range(first, last) if (first..=last).contains(&port))
    }

    fn check(&self, settings: &Settings) -> Result<(), Invalid> {
        if settings.listen.ip().is_loopback() && !self.listen.ip().is_loopback() {
            return Err(Invalid(format!(
                "external clients cannot reach the broker ports, which use the loopback address \
                 of --listen {}; change --listen",
                settings.listen
            )));
        }
        for (flag, other) in [("--listen", settings.listen), ("--admin", settings.admin)] {
            let ips = [self.listen.ip(), other.ip()];
            let overlaps = ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified);
            if overlaps && other.port() != 0 && other.port() == self.listen.port() {
                return Err(Invalid(format!(
                    "--external-listen needs another port than {flag} {other}"
                )));
            }
        }
        let (external, local) = (self.broker_ports, settings.broker_ports);
        match (self.local_ports, local) {
            (BrokerPorts::Range(a, b), BrokerPorts::Range(c, d))
                if b - a == d - c && (b < c || d < a) => {}
            (own, _) => {
                return Err(Invalid(format!(
                    "--external-local-ports {own} and --broker-ports {local} must be ranges of the \
                     same length that do not overlap"
                )));
            }
        }
        let local_range = match (external, local) {
            (BrokerPorts::Range(a, b), BrokerPorts::Range(c, d)) if b - a == d - c => c + 2..=d,
            _ => {
                return Err(Invalid(format!(
                    "--external-broker-ports {external} and --broker-ports {local} must be ranges \
                     of the same length"
                )));
            }
        };
        match settings.broker_map.entries().find(|(.., port)| !local_range.contains(port)) {
            Some((name, id, port)) => Err(Invalid(format!(
                "--broker-map {name}:{id}={port} has no external port; choose a PORT and PORT-2 \
                 within --broker-ports {local}"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn flags(this: Option<&Self>) -> [(&'static str, String); 4] {
        let text = |of: fn(&Self) -> String| this.map(of).unwrap_or_default();
        [
            ("external-listen", text(|it| it.listen.to_string())),
            ("external-advertise", text(|it| it.address.host.clone())),
            ("external-broker-ports", text(|it| it.broker_ports.to_string())),
            ("external-local-ports", text(|it| it.local_ports.to_string())),
        ]
    }
}

fn offset(from: BrokerPorts, to: BrokerPorts) -> i16 {
    let (BrokerPorts::Range(from, _), BrokerPorts::Range(to, _)) = (from, to) else { return 0 };
    to.wrapping_sub(from).cast_signed()
}

/// A comma-separated list of IP addresses and CIDR ranges, possibly empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Networks(Vec<IpNet>);

impl Networks {
    pub(crate) fn has_every_address(&self) -> bool {
        self.0.iter().any(|network| network.prefix_len() == 0)
    }

    pub(crate) fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&ip.to_canonical()))
    }
}

impl FromStr for Networks {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parse = |entry: &str| {
            let network = entry.parse().or_else(|_| entry.parse::<IpAddr>().map(IpNet::from));
            network.map_err(|_| {
                Invalid(format!("{entry:?} is not an IP address or a range such as 10.0.0.0/24"))
            })
        };
        let entries = split(text)?.into_iter().map(str::trim).filter(|entry| !entry.is_empty());
        entries.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        join(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn check(listen: &str, local: &str, map: &str, external: &str) -> Result<i16, String> {
        let mut settings = Settings::new("127.0.0.1:9876").unwrap();
        settings.listen = listen.parse().unwrap();
        settings.broker_ports = local.parse().unwrap();
        settings.broker_map = map.parse().unwrap();
        let listen = "0.0.0.0:9879".parse().unwrap();
        let ports = external.parse().unwrap();
        let own = "40000-40015".parse().unwrap();
        let listener =
            ExternalListener::new(listen, "nat.example".to_owned(), ports, own, &settings);
        listener.map(|it| it.address.port_offset).map_err(|it| it.0)
    }

    #[test]
    fn maps_each_local_port_to_the_external_range() {
        for (local, external, port, expected) in [
            ("20000-20015", "31000-31015", 20_002_u16, 31_002),
            ("20000-20015", "1000-1015", 20_015, 1_015),
            ("1000-1015", "65520-65535", 1_015, 65_535),
            ("65520-65535", "1-16", 65_522, 3),
        ] {
            let offset = check("0.0.0.0:9877", local, "", external).unwrap();
            assert_eq!(port.wrapping_add_signed(offset), expected);
        }
    }

    #[test]
    fn rejects_routes_that_no_client_could_use() {
        for (listen, local, map, external, expected) in [
            ("127.0.0.1:9877", "20000-20015", "", "20000-20015", "loopback"),
            ("10.0.0.1:9879", "20000-20015", "", "20000-20015", "another port than --listen"),
            ("0.0.0.0:9877", "20000-20999", "", "31000-31015", "same length"),
            ("0.0.0.0:9877", "0", "", "31000-31015", "same length"),
            ("0.0.0.0:9877", "20000-20015", "a:0=20001", "31000-31015", "no external port"),
            ("0.0.0.0:9877", "20000-20015", "a:0=21002", "31000-31015", "no external port"),
        ] {
            let error = check(listen, local, map, external).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn local_ports_are_a_separate_range_of_the_same_length() {
        let mut settings = Settings::new("127.0.0.1:9876").unwrap();
        settings.broker_ports = "20100-20107".parse().unwrap();
        for (local, expected) in
            [("20000-20007", Some(-100)), ("20107-20114", None), ("20000-20003", None), ("0", None)]
        {
            let (listen, local) = ("127.0.0.1:9879".parse().unwrap(), local.parse().unwrap());
            let listener = ExternalListener::new(
                listen,
                "nat".into(),
                settings.broker_ports,
                local,
                &settings,
            );
            assert_eq!(listener.ok().map(|it| it.local_offset(&settings)), expected);
        }
    }

    #[test]
    fn networks_match_addresses_and_ranges() {
        let networks: Networks = "10.0.0.7, 192.168.0.0/16,fd00::/8".parse().unwrap();
        for (ip, is_listed) in [
            ("10.0.0.7", true),
            ("::ffff:10.0.0.7", true),
            ("10.0.0.8", false),
            ("192.168.4.1", true),
            ("fd00::1", true),
            ("fe80::1", false),
        ] {
            assert_eq!(networks.contains(ip.parse().unwrap()), is_listed, "{ip}");
        }
        assert_eq!(networks.to_string().parse(), Ok(networks));
        assert!("balancer.example".parse::<Networks>().is_err());
    }
}
