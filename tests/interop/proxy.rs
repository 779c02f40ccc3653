//! Starts the proxy binary with its own data directory and broker port range.

use crate::ports::ReservedPorts;
use crate::process::{ProxyProcess, Settings};

const BROKER_PORTS: u16 = 8;

pub(crate) fn start_proxy(upstream: &str, flags: &[&str]) -> ProxyProcess {
    ProxyProcess::start(proxy_settings(upstream).flags(flags))
}

/// Also returns the ports for external clients. The first is their name server.
pub(crate) fn start_external_proxy(
    upstream: &str,
    extra: &[&str],
) -> (ProxyProcess, ReservedPorts) {
    let ports = ReservedPorts::new(1 + BROKER_PORTS);
    let listen = format!("--external-listen={}", ports.address());
    let local =
        format!("--external-local-ports={}-{}", ports.first + 1, ports.first + BROKER_PORTS);
    let flags = [&[&listen, &local, "--external-advertise=127.0.0.1"], extra].concat();
    (start_proxy(upstream, &flags), ports)
}

pub(crate) fn proxy_settings(upstream: &str) -> Settings {
    let mut settings = Settings::temporary(crate::BINARY, upstream);
    settings.reserve_broker_ports(BROKER_PORTS);
    settings
}

/// Restarts a proxy gracefully with this build and other flags.
pub(crate) fn upgrade(proxy: &mut ProxyProcess, flags: &[&str]) {
    proxy.settings =
        Settings { binary: crate::BINARY.into(), ..proxy.settings.clone() }.flags(flags);
    proxy.restart_gracefully();
}
