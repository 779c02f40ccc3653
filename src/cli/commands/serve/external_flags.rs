//! The `serve` flags for clients behind NAT or a load balancer.

use std::net::SocketAddr;

use clap::Args;

use crate::cli::value_parsers::address;
use crate::config::external::{ExternalListener, Networks};
use crate::config::{self, BrokerPorts, Invalid, Settings};

// No doc comment: clap would use it as the description of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "NAT and load balancers")]
pub(crate) struct ExternalArgs {
    /// A second name server address, for clients that connect through a NodePort, a load balancer
    /// or published container ports. Its routes name --external-advertise [default: none].
    #[arg(long, value_name = "IP:PORT", value_parser = address, requires = "external_advertise")]
    external_listen: Option<SocketAddr>,

    /// Host name or IP address, without a port, in the routes of --external-listen.
    #[arg(
        long,
        value_name = "HOST",
        value_parser = config::parse_advertise,
        requires = "external_listen"
    )]
    external_advertise: Option<String>,

    /// A second range of broker ports, as long as --broker-ports, for external clients only.
    /// Required by --external-listen.
    #[arg(long, value_name = "FIRST-LAST", requires = "external_listen")]
    external_local_ports: Option<BrokerPorts>,

    /// The ports at --external-advertise that lead to --external-local-ports, in the same order
    /// [default: the same numbers].
    #[arg(long, value_name = "FIRST-LAST", requires = "external_listen")]
    external_broker_ports: Option<BrokerPorts>,

    /// Addresses of load balancers that send the PROXY protocol, version 1 or 2. ACL whitelists and
    /// logs then see the client's address. From these addresses, the broker ports require the
    /// header; the other ports also accept connections without it [default: none].
    #[arg(long, value_name = "IP|CIDR,...", hide_default_value = true, default_value = "")]
    pub(super) proxy_protocol_from: Networks,
}

impl ExternalArgs {
    pub(crate) fn into_listener(
        self,
        settings: &Settings,
    ) -> Result<Option<ExternalListener>, Invalid> {
        let Some((listen, advertise)) = self.external_listen.zip(self.external_advertise) else {
            return Ok(None);
        };
        let Some(local) = self.external_local_ports else {
            let why = "--external-listen requires --external-local-ports, or some external consumers \
                       lose their failed messages; to keep your NAT rules, give it the range of \
                       --broker-ports, and move --broker-ports to another range of the same length";
            return Err(Invalid(why.to_owned()));
        };
        let ports = self.external_broker_ports.unwrap_or(local);
        ExternalListener::new(listen, advertise, ports, local, settings).map(Some)
    }
}
