//! The proxy under test: the shared guard around its binary, with a data folder and broker ports of
//! its own.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::child_guard::free_ports;
use crate::process::{self, Settings};
use crate::sockets;

const BROKER_PORTS: u16 = 8;
const STOPS_WITHIN: Duration = Duration::from_secs(15);

/// A running proxy with its own data folder. Killed on drop; a failing test gets the end of its log.
pub(crate) struct ProxyProcess {
    process: process::ProxyProcess,
    broker_ports: u16,
    _dir: TempDir,
}

impl ProxyProcess {
    /// Returns once it says that it is ready.
    pub(crate) fn start(upstream: &str) -> ProxyProcess {
        ProxyProcess::start_with(upstream, &[])
    }

    /// The same with more flags.
    pub(crate) fn start_with(upstream: &str, extra: &[&str]) -> ProxyProcess {
        Self::start_as(upstream, |settings| settings.flags(extra))
    }

    /// The same, started otherwise.
    pub(crate) fn start_as(
        upstream: &str,
        change: impl FnOnce(Settings) -> Settings,
    ) -> ProxyProcess {
        let dir = tempfile::Builder::new().prefix("interop-proxy").tempdir().expect("a folder");
        let broker_ports = free_ports(BROKER_PORTS);
        let mut settings = change(Settings::new(upstream, dir.path()));
        settings.broker_ports = format!("{}-{}", broker_ports, broker_ports + BROKER_PORTS - 1);
        ProxyProcess { process: process::ProxyProcess::start(settings), broker_ports, _dir: dir }
    }

    /// Kills it, no drain, no goodbye, and starts it again on the same ports and data.
    pub(crate) fn restart(&mut self) {
        self.process.restart();
    }

    /// Ends it at once. [`ProxyProcess::restart`] brings it back.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Stops it as a supervisor does.
    pub(crate) fn stop(&mut self) {
        self.process.terminate();
        assert!(self.process.exit_within(STOPS_WITHIN).success());
    }

    /// The same, and starts it again on the same ports and data.
    pub(crate) fn restart_in_order(&mut self) {
        self.stop();
        self.process.spawn();
        self.process.await_ready();
    }

    /// The same, as another build with other flags.
    pub(crate) fn replace(&mut self, binary: &Path, flags: &[&str]) {
        self.stop();
        let settings = &mut self.process.settings;
        settings.binary = binary.to_owned();
        settings.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        self.process.spawn();
        self.process.await_ready();
    }

    /// Its open connections to that port of loopback, by the port on its own side.
    pub(crate) fn connections_to(&self, port: u16) -> BTreeSet<u16> {
        sockets::of_process(self.process.pid())
            .into_iter()
            .filter(|socket| socket.remote == port)
            .map(|socket| socket.local)
            .collect()
    }

    /// What `/metrics` says of a family: the sum over its labels, 0 where it is not there.
    pub(crate) fn metric(&self, family: &str) -> u64 {
        let name = format!("rocketmq_timer_proxy_{family}");
        self.page("/metrics")
            .lines()
            .filter_map(|line| line.strip_prefix(&name))
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
    }

    /// Whether the port is one that stands for a broker.
    pub(crate) fn owns_port(&self, port: u16) -> bool {
        (self.broker_ports..self.broker_ports + BROKER_PORTS).contains(&port)
    }
}

impl Deref for ProxyProcess {
    type Target = process::ProxyProcess;

    fn deref(&self) -> &Self::Target {
        &self.process
    }
}
