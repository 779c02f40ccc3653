//! Connects to `--advertise`, as a client does once it has a route.

use std::net::SocketAddr;

use tokio::time::timeout;

use super::findings::{Findings, REQUEST_TIMEOUT, Verdict};
use crate::config::Config;
use crate::net::dns;
use crate::net::local_address::reaches_directly;

/// The proxy listens on all `ports`. NAT may forward only some of them, so one is enough.
pub(crate) async fn check_advertise(config: &Config, ports: &[u16]) -> Findings {
    let mut findings = Findings::default();
    let host = config.advertise.trim_matches(['[', ']']);
    let subject = format!("--advertise {}", config.advertise);
    let mut problem = None;
    for port in ports {
        match connect(host, SocketAddr::new(config.listen.ip(), *port)).await {
            Ok(()) => {
                findings.add(Verdict::Passed, &subject, "it accepts connections");
                return findings;
            }
            Err(err) => {
                problem = problem.or(Some(format!("cannot connect to its port {port} ({err})")))
            }
        }
    }
    if let Some(problem) = problem {
        let remedy = "routes send clients to this address, so it must lead to --listen";
        findings.add(Verdict::Warning, &subject, format!("{problem}; {remedy} {}", config.listen));
    }
    findings
}

async fn connect(host: &str, listener: SocketAddr) -> anyhow::Result<()> {
    let name = format!("{host}:{}", listener.port());
    let addresses = dns::resolve(&name, dns::REFRESH_WAIT).await?;
    // Avoid connecting if possible, because the proxy would count that as a client.
    if addresses.iter().any(|address| reaches_directly(*address, listener)) {
        return Ok(());
    }
    timeout(REQUEST_TIMEOUT, dns::connect(&name)).await??;
    Ok(())
}
