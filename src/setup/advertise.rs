//! Connects to `--advertise`, as a client does once it has a route.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::findings::{Finding, REQUEST_TIMEOUT, Verdict};
use crate::config::Settings;
use crate::net::dns;
use crate::net::local_address::reaches_directly;
use crate::remoting::route::BrokerId;

#[derive(Default)]
pub(crate) struct AdvertiseCheck {
    /// The ports that have accepted a connection. They are not tried again.
    open_ports: BTreeSet<u16>,
    /// A client has connected. This machine may then just not reach its own NAT address.
    pub(super) has_clients: bool,
}

impl AdvertiseCheck {
    /// The proxy listens on all these ports. Clients may reach `listen_port` at another address.
    pub(crate) async fn run(
        &mut self,
        settings: &Settings,
        listen_port: u16,
        brokers: &[(BrokerId, u16)],
    ) -> Finding {
        let host = settings.advertise.trim_matches(['[', ']']);
        let mut ports: BTreeSet<_> = brokers.iter().map(|(_, port)| *port).collect();
        ports.extend(self.open_ports.is_empty().then_some(listen_port));
        let attempt = async |port| (port, connect(host, (settings.listen.ip(), port).into()).await);
        let mut error = None;
        for (port, result) in join_all((&ports - &self.open_ports).into_iter().map(attempt)).await {
            match result {
                Ok(()) => drop(self.open_ports.insert(port)),
                Err(err) => error = error.or(Some(format!("its port {port} ({err})"))),
            }
        }
        let subject = format!("--advertise {}", settings.advertise);
        let closed = brokers.iter().filter(|(_, port)| !self.open_ports.contains(port));
        let closed: Vec<_> =
            closed.map(|(it, port)| format!("{}:{} (tried {port})", it.name, it.id)).collect();
        if let Some(error) = error.filter(|_| self.open_ports.is_empty()) {
            let problem = format!(
                "cannot connect to {error}; routes send clients to this address, so it must lead to --listen {}",
                settings.listen
            );
            let verdict = if self.has_clients { Verdict::Note } else { Verdict::Warning };
            Finding::new(verdict, &subject, problem)
        } else if closed.is_empty() {
            Finding::new(Verdict::Passed, &subject, "it accepts connections")
        } else {
            let problem = format!(
                "it does not forward the ports of {}; forward all of --broker-ports, or give each \
                 broker a forwarded port in --broker-map",
                closed.join(", ")
            );
            Finding::new(Verdict::Warning, &subject, problem)
        }
    }
}

async fn connect(host: &str, listener: SocketAddr) -> anyhow::Result<()> {
    let name = format!("{host}:{}", listener.port());
    let addresses = dns::resolve(&name, dns::REFRESH_WAIT).await?;
    if addresses.iter().any(|address| reaches_directly(*address, listener)) {
        return Ok(());
    }
    timeout(REQUEST_TIMEOUT, dns::connect(&name)).await??;
    Ok(())
}
