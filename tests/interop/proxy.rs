//! Runs the proxy binary with its own data directory and broker port range.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use tempfile::TempDir;

use crate::ports::ReservedPorts;
use crate::process::{self, Settings};
use crate::sockets;

const BROKER_PORTS: u16 = 8;

/// A running proxy. It is killed on drop, and the end of its log is printed if the test failed.
pub(crate) struct ProxyProcess {
    process: process::ProxyProcess,
    broker_ports: ReservedPorts,
    _dir: TempDir,
}

impl ProxyProcess {
    /// Starts a proxy and waits for its ready line.
    pub(crate) fn start(upstream: &str) -> ProxyProcess {
        ProxyProcess::start_with(upstream, &[])
    }

    /// Like [`ProxyProcess::start`], with extra flags.
    pub(crate) fn start_with(upstream: &str, extra: &[&str]) -> ProxyProcess {
        Self::start_configured(upstream, |settings| settings.flags(extra))
    }

    /// Also returns the ports for external clients. The first is their name server.
    pub(crate) fn start_external(upstream: &str, extra: &[&str]) -> (ProxyProcess, ReservedPorts) {
        let ports = ReservedPorts::new(1 + BROKER_PORTS);
        let listen = format!("--external-listen={}", ports.address());
        let local =
            format!("--external-local-ports={}-{}", ports.first + 1, ports.first + BROKER_PORTS);
        let flags = [&[&listen, &local, "--external-advertise=127.0.0.1"], extra].concat();
        (Self::start_with(upstream, &flags), ports)
    }

    /// Like [`ProxyProcess::start`], with modified process settings.
    pub(crate) fn start_configured(
        upstream: &str,
        change: impl FnOnce(Settings) -> Settings,
    ) -> ProxyProcess {
        let dir = tempfile::Builder::new().prefix("interop-proxy").tempdir().expect("a temp dir");
        let broker_ports = ReservedPorts::new(BROKER_PORTS);
        let mut settings = change(Settings::new(crate::BINARY, upstream, dir.path()));
        let first = broker_ports.first;
        settings.broker_ports = format!("{first}-{}", first + BROKER_PORTS - 1);
        ProxyProcess { process: process::ProxyProcess::start(settings), broker_ports, _dir: dir }
    }

    /// Restarts the proxy gracefully with another binary and other flags.
    pub(crate) fn replace(&mut self, binary: &Path, flags: &[&str]) {
        self.stop();
        let settings = &mut self.process.settings;
        settings.binary = binary.to_owned();
        settings.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        self.start_again();
    }

    /// The local ports of the proxy's open connections to loopback port `port`.
    pub(crate) fn connections_to(&self, port: u16) -> BTreeSet<u16> {
        sockets::of_process(self.process.pid())
            .into_iter()
            .filter(|socket| socket.remote == port)
            .map(|socket| socket.local)
            .collect()
    }

    /// Whether `port` is in the proxy's broker port range.
    pub(crate) fn owns_port(&self, port: u16) -> bool {
        let first = self.broker_ports.first;
        (first..first + BROKER_PORTS).contains(&port)
    }
}

impl Deref for ProxyProcess {
    type Target = process::ProxyProcess;

    fn deref(&self) -> &Self::Target {
        &self.process
    }
}

impl DerefMut for ProxyProcess {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.process
    }
}
