//! Runs the proxy binary with its own data directory and broker port range.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::driver::Sent;
use crate::http::blocking_request;
use crate::ports::ReservedPorts;
use crate::process::{self, Settings};
use crate::sockets;

const BROKER_PORTS: u16 = 8;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);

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

    /// The pending messages, as lines of an export.
    pub(crate) fn export(&self) -> Vec<serde_json::Value> {
        self.admin_get("/api/v1/export")
            .lines()
            .map(|it| serde_json::from_str(it).unwrap())
            .collect()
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

    /// Kills the proxy with SIGKILL and restarts it with the same ports and data.
    pub(crate) fn restart(&mut self) {
        self.process.restart();
    }

    /// Kills the proxy with SIGKILL. [`ProxyProcess::restart`] starts it again.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Shuts the proxy down gracefully with SIGTERM.
    pub(crate) fn stop(&mut self) {
        self.process.terminate();
        assert!(self.process.exit_within(SHUTDOWN_TIMEOUT).success());
    }

    /// Shuts the proxy down gracefully and restarts it with the same ports and data.
    pub(crate) fn restart_gracefully(&mut self) {
        self.stop();
        self.process.spawn();
        self.process.await_ready();
    }

    /// Restarts the proxy gracefully with another binary and other flags.
    pub(crate) fn replace(&mut self, binary: &Path, flags: &[&str]) {
        self.stop();
        let settings = &mut self.process.settings;
        settings.binary = binary.to_owned();
        settings.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        self.process.spawn();
        self.process.await_ready();
    }

    /// Holds back the deliveries of a topic, so that a slow test cannot be overtaken by them.
    pub(crate) fn pause(&self, topic: &str) {
        self.change("PUT", &format!("/api/v1/pauses?topic={topic}"), r#"{"for": "1h"}"#);
    }

    pub(crate) fn resume(&self, topic: &str) {
        self.change("DELETE", &format!("/api/v1/pauses?topic={topic}"), "");
    }

    /// Reschedules a held message.
    pub(crate) fn deliver_now(&self, held: &Sent) {
        let path = format!("/api/v1/timers/{}", held.result().offset_msg_id);
        self.change("PATCH", &path, r#"{"due": "0s"}"#);
    }

    /// Sends a request to the admin API, and requires status 200.
    pub(crate) fn change(&self, method: &str, path: &str, body: &str) {
        let response = blocking_request(&self.admin, method, path, body);
        assert_eq!(response.status, 200, "{response:?}");
    }

    /// The local ports of the proxy's open connections to loopback port `port`.
    pub(crate) fn connections_to(&self, port: u16) -> BTreeSet<u16> {
        sockets::of_process(self.process.pid())
            .into_iter()
            .filter(|socket| socket.remote == port)
            .map(|socket| socket.local)
            .collect()
    }

    /// The sum of a metric family over all labels, or 0 if `/metrics` does not list it.
    pub(crate) fn metric(&self, family: &str) -> u64 {
        let name = format!("rocketmq_timer_proxy_{family}");
        self.admin_get("/metrics")
            .lines()
            .filter_map(|line| line.strip_prefix(&name))
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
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
