//! Proxies with the walkthrough's settings, two stock brokers, and stock applications.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use test_support::tmpfs::Tmpfs;

use super::consumers::Receipts;
use super::network::Network;
use super::requests::{self, Failures, Request};
use super::{PYTHON_ROUTE_REFRESH, ROUTE_REFRESH, SECOND_ROUTE_REFRESH};
use crate::child_guard::{ChildGuard, now_ms, poll_until, tail};
use crate::client::broker_address_for;
use crate::cluster::{from_env, scratch_dir};
use crate::command::binary_under_test;
use crate::http;
use crate::journal::operations::claims::rows;
use crate::journal::operations::servers::{RELEASE_4, Servers};
use crate::journal::operations::{BROKER_A, BROKER_B};
use crate::journal::{NAMES, Side, TOPIC};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
pub(super) const DISK_MIB: usize = 4_096;
const TIMEOUT: Duration = Duration::from_secs(120);
/// The Netty of 4.7.1 needs it.
const OPEN_BUFFERS: &str = "--add-opens=java.base/java.nio=ALL-UNNAMED";
/// The version of each Java client's library, and of the classes that run on it.
const CLIENTS: [(&str, &str); 3] = [("4_7_1", "4_3_0"), ("4_9_7", "4_9_7"), ("5_3_3", "5_3_3")];
const JAVA_NAMES: [&str; 3] = ["java4", "orderly", "java5"];
/// The clients from 4.9.1 on, whose brokers alternate over the proxies.
const ALTERNATING: [&str; 2] = ["orderly", "java5"];
/// The kinds of requests that are one send without a name.
const UNNAMED: [&str; 3] = ["plain", "delayed", "direct"];
/// One rebalance.
const PLANNED_WAIT_S: i64 = 25;
/// A pull that a silent proxy has received times out after 30 s, and is repeated after a pause.
const PULL_TIMEOUT_S: i64 = 35;
/// The Python client fails a send while another thread connects, also without a proxy.
const PYTHON_CONNECT_FAILURES: usize = 2;
/// It says nothing about the event: a failed send is remembered.
const HARMLESS_CONDITIONS: [&str; 1] = ["sends-rejected"];

/// The fields drop in this order.
pub(super) struct Deployment {
    title: &'static str,
    applications: BTreeMap<&'static str, ChildGuard>,
    proxies: BTreeMap<Side, ChildGuard>,
    load_balancer: Option<ChildGuard>,
    /// They apply from each proxy's next start on.
    pub(super) members: Vec<Side>,
    pub(super) flags: Vec<String>,
    pub(super) binary: PathBuf,
    pub(super) servers: Servers,
    pub(super) network: Network,
    _disks: Vec<Tmpfs>,
    dir: TempDir,
    violations: Vec<String>,
    /// False until the consumers have caught up once.
    limits_waits: bool,
    /// The [`ALTERNATING`] clients whose name server was on a machine that has died.
    with_dead_name_server: Vec<&'static str>,
}

impl Deployment {
    pub(super) fn new(title: &'static str, members: &[Side]) -> Self {
        let network = Network::new();
        let mut servers = Servers::new(RELEASE_4);
        let address = format!("brokerIP1={}", network.brokers());
        let nodes = [BROKER_A, BROKER_B].map(|name| servers.add(name, &address));
        servers.start_brokers(&nodes);
        let dir = tempfile::Builder::new().prefix("applications").tempdir().unwrap();
        fs::write(dir.path().join("tokens"), format!("operators full {TOKEN}\n")).unwrap();
        let mount = |name: &&str| {
            fs::create_dir(dir.path().join(name)).unwrap();
            Tmpfs::mount(&dir.path().join(name), DISK_MIB)
        };
        Self {
            title,
            applications: BTreeMap::new(),
            proxies: BTreeMap::new(),
            load_balancer: None,
            members: members.to_vec(),
            flags: Vec::new(),
            binary: binary_under_test(crate::BINARY),
            servers,
            network,
            _disks: NAMES.iter().map(mount).collect(),
            dir,
            violations: Vec::new(),
            limits_waits: false,
            with_dead_name_server: Vec::new(),
        }
    }

    pub(super) fn disk(&self, side: Side) -> PathBuf {
        self.dir.path().join(NAMES[side])
    }

    pub(super) fn resize_disk(&self, side: Side, mib: usize) {
        let options = format!("remount,size={mib}m");
        let status = Command::new("mount").args(["-o", &options]).arg(self.disk(side)).status();
        assert!(status.unwrap().success());
    }

    pub(super) fn proxy(&self, side: Side) -> &ChildGuard {
        &self.proxies[&side]
    }

    fn namesrv(&self) -> String {
        self.servers.namesrv.replace("127.0.0.1", &self.network.brokers())
    }

    pub(super) fn start(&mut self, side: Side) {
        // It has the secrets.
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        fs::set_permissions(self.dir.path(), private).unwrap();
        let member = |side: &Side| format!("{}={}", NAMES[*side], self.network.proxy(*side));
        let group: Vec<_> = self.members.iter().map(member).collect();
        let command = format!(
            "env -i /usr/sbin/ip netns exec {} {} serve --namesrv={} --group={} --name={} \
             --admin-token-file={} --data-dir={}/data --min-free=300MiB",
            self.network.namespace(side),
            self.binary.display(),
            self.namesrv(),
            group.join(","),
            NAMES[side],
            self.dir.path().join("tokens").display(),
            self.disk(side).display(),
        );
        let command: Vec<_> =
            command.split(' ').map(str::to_owned).chain(self.flags.clone()).collect();
        self.proxies
            .insert(side, ChildGuard::spawn(&command, &[], scratch_dir("applications-proxy")));
    }

    pub(super) fn kill(&mut self, side: Side) {
        self.keep_log(side);
        self.proxies.remove(&side);
    }

    /// The machine drops all packets. The process is killed too, as after a power failure.
    pub(super) fn silence(&mut self, side: Side) {
        let host = self.network.proxy(side);
        let uses_host = |name: &&str| requests::name_server_host(&self.applications[name]) == host;
        self.with_dead_name_server.extend(ALTERNATING.into_iter().filter(uses_host));
        eprintln!("clients with a dead name server: {:?}", self.with_dead_name_server);
        self.network.set_connected(side, false);
        self.kill(side);
    }

    /// A graceful stop.
    pub(super) fn stop(&mut self, side: Side) {
        self.proxy(side).signal("TERM");
        let lock = fs::File::open(self.disk(side).join("data/LOCK")).unwrap();
        poll_until(TIMEOUT, || self.proxy(side).output_tail(), || lock.try_lock().ok());
        // It still moves its files and tells its peers.
        sleep(Duration::from_secs(1));
        self.kill(side);
    }

    fn keep_log(&self, side: Side) {
        if let Some(dir) = crate::variable::<PathBuf>("LOGS") {
            let name = format!("{}-{}-{}.log", self.title.replace(' ', "-"), NAMES[side], now_ms());
            fs::copy(self.proxy(side).dir().join("output.log"), dir.join(name)).unwrap();
        }
    }

    pub(super) fn api(&self, at: Side, method: &str, path: &str) -> Value {
        let request = http::Request::new(method, path).token(TOKEN).timeout(Duration::from_secs(5));
        let address = format!("{}:9878", self.network.proxy(at));
        request.blocking_send(&address).unwrap_or_default().json()
    }

    pub(super) fn await_ready(&self, side: Side) {
        let is_ready = || (self.api(side, "GET", "/ready")["ready"] == true).then_some(());
        poll_until(TIMEOUT, || self.proxy(side).output_tail(), is_ready);
    }

    /// Whether the routes from the name server port of `at` lead to the proxy `named`, for a client
    /// that gets one proxy for all brokers.
    pub(super) fn routes_name(&self, at: Side, named: Side) -> bool {
        let namesrv = format!("{}:9877", self.network.proxy(at));
        let master = broker_address_for("CPP", &namesrv, TOPIC).unwrap();
        master.starts_with(&format!("{}:", self.network.proxy(named)))
    }

    /// A proxy names itself until its next poll finds a serving peer. A Java client up to 4.9.0
    /// would keep such routes for 30 s, and for 16 minutes if that machine died meanwhile.
    fn await_routes_to_peers(&self) {
        let names_itself = |side: &Side| self.routes_name(*side, *side);
        let all_name_peers = || (!self.members.iter().any(names_itself)).then_some(());
        poll_until(TIMEOUT, || "routes that name a peer".to_owned(), all_name_peers);
    }

    /// Gives the proxies an account from their next start on.
    pub(super) fn use_account(&mut self) {
        let file = self.dir.path().join("secret");
        fs::write(&file, TOKEN).unwrap();
        self.flags.extend([
            "--access-key=timer-proxy".into(),
            format!("--secret-key-file={}", file.display()),
        ]);
    }

    /// Runs the shipped configuration.
    pub(super) fn start_load_balancer(&mut self) {
        let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/haproxy/haproxy.cfg");
        let config = self.dir.path().join("haproxy.cfg");
        let text = fs::read_to_string(shipped).unwrap();
        fs::write(&config, text.replace("10.0.0.", self.network.host(0).trim_end_matches('0')))
            .unwrap();
        let command =
            ["/usr/sbin/haproxy", "-db", "-f", config.to_str().unwrap()].map(String::from);
        let process = ChildGuard::spawn(&command, &[], scratch_dir("applications-haproxy"));
        let address = format!("{}:9877", self.network.single_address());
        poll_until(TIMEOUT, || process.output_tail(), || TcpStream::connect(&address).ok());
        self.load_balancer = Some(process);
    }

    /// Also waits until each consumer has received a message.
    pub(super) fn start_all(&mut self, hosts: &[String]) {
        self.start_applications(hosts);
        assert_eq!(self.await_consumers(&["python-plain-9"]), None);
        self.limits_waits = true;
    }

    /// Starts the proxies, and applications that list these hosts.
    pub(super) fn start_applications(&mut self, hosts: &[String]) {
        self.members.clone().into_iter().for_each(|side| self.start(side));
        self.members.iter().for_each(|side| self.await_ready(*side));
        assert_eq!(self.await_clean_status(&[]), None);
        let keeps_clients =
            |flag: &String| flag == "--route-to-peer=false" || flag.starts_with("--advertise");
        if !self.flags.iter().any(keeps_clients) {
            self.await_routes_to_peers();
        }
        let list = |port, separator| {
            hosts.iter().map(|host| format!("{host}:{port}")).collect::<Vec<_>>().join(separator)
        };
        let namesrv = list(9877, ";");
        for (name, client) in JAVA_NAMES.into_iter().zip(CLIENTS) {
            self.start_java(name, client, &[&namesrv, &list(9878, ","), TOKEN]);
        }
        self.start_java("direct", CLIENTS[1], &[&self.namesrv()]);
        let go = from_env("ROCKETMQ_TIMER_PROXY_TEST_GO");
        self.start_application("go", &[go.to_str().unwrap(), "application", &namesrv, TOPIC]);
        let python = from_env("ROCKETMQ_TIMER_PROXY_TEST_CLIENT_PYTHON").join("application.py");
        self.start_application("python", &["python3", python.to_str().unwrap(), &namesrv, TOPIC]);
    }

    /// Adds a producer that always has sends in flight, until [`Self::stop_busy_producer`].
    pub(super) fn start_busy_producer(&mut self, host: &str) {
        self.start_java("busy", CLIENTS[1], &[&format!("{host}:9877")]);
    }

    pub(super) fn stop_busy_producer(&mut self) {
        let process = self.applications.remove("busy").unwrap();
        let failed =
            requests::read(&process, &(0..i64::MAX)).into_iter().filter(|it| !it.is_confirmed);
        self.violations.extend(failed.take(3).map(|it| requests::error_of(&process, &it.key)));
    }

    fn start_java(
        &mut self,
        name: &'static str,
        (jars, classes): (&str, &str),
        arguments: &[&str],
    ) {
        let jars = from_env(&format!("ROCKETMQ_TIMER_PROXY_TEST_JARS_{jars}"));
        let classes = from_env(&format!("ROCKETMQ_TIMER_PROXY_TEST_CLASSES_{classes}"));
        let home = format!("-Duser.home={}", self.dir.path().join(name).display());
        let class_path = format!("{}:{}/*", classes.display(), jars.display());
        let java =
            ["java", "-Xmx96m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", OPEN_BUFFERS, &home];
        let class = ["-cp", &class_path, "operations.Application", name, TOPIC];
        self.start_application(name, &[&java[..], &class, arguments].concat());
    }

    fn start_application(&mut self, name: &'static str, command: &[&str]) {
        let home = format!("HOME={}", self.dir.path().display());
        let command: Vec<_> =
            ["env", &home].iter().chain(command).map(ToString::to_string).collect();
        let process = ChildGuard::spawn(&command, &[], scratch_dir("applications-client"));
        let confirmed =
            || requests::read(&process, &(0..i64::MAX)).iter().filter(|it| it.is_confirmed).count();
        poll_until(TIMEOUT, || process.output_tail(), || (confirmed() >= 20).then_some(()));
        self.applications.insert(name, process);
    }

    /// Returns a key that a consumer has not received in time.
    fn await_consumers(&self, keys: &[&str]) -> Option<String> {
        let deadline = Instant::now() + Duration::from_secs(150);
        loop {
            let missing = self.applications.iter().find_map(|(name, process)| {
                Some(format!(
                    "{name} has not consumed {}",
                    Receipts::read(process).first_missing(keys)?
                ))
            });
            if missing.is_none() || Instant::now() > deadline {
                return missing;
            }
            sleep(Duration::from_secs(1));
        }
    }

    /// Prints one row of the consumers' table.
    fn audit_consumers(
        &mut self,
        event: &str,
        limit_s: i64,
        period: &Range<i64>,
        requests: &[Vec<Request>],
    ) {
        let sends = requests.iter().flatten().filter(|it| it.kind == "plain" && it.is_confirmed);
        let missing = self.await_consumers(&Vec::from_iter(sends.map(|it| it.key.as_str())));
        self.violations.extend(missing.map(|it| format!("{event}: {it}")));
        let limit_s = if limit_s == 0 { PLANNED_WAIT_S } else { limit_s + PULL_TIMEOUT_S };
        let mut row = format!("consumers | {} | {event} |", self.title);
        for names in [&["java4", "java5"][..], &["orderly"], &["go"], &["python"], &["direct"]] {
            let all: Vec<_> =
                names.iter().map(|name| Receipts::read(&self.applications[name])).collect();
            let wait_s = all.iter().map(|it| it.longest_wait_ms(period)).max().unwrap() / 1_000;
            let duplicates: usize = all.iter().map(|it| it.duplicates_since(period.start)).sum();
            row += &format!(" {wait_s} s, {duplicates} |");
            if self.limits_waits && wait_s > limit_s {
                self.violations
                    .push(format!("{event}: a queue of {names:?} has waited {wait_s} s"));
            }
        }
        eprintln!("{row}");
        self.limits_waits = true;
    }

    /// Returns a condition that remains.
    fn await_clean_status(&self, expected: &[&str]) -> Option<String> {
        let deadline = Instant::now() + Duration::from_secs(45);
        loop {
            let condition_at = |side: &Side| {
                let status = self.api(*side, "GET", "/api/v1/status");
                let is_expected = |it: &&Value| {
                    HARMLESS_CONDITIONS.iter().chain(expected).any(|code| it["code"] == *code)
                };
                let condition = rows(&status["conditions"]).find(|it| !is_expected(it));
                condition
                    .map(Value::to_string)
                    .or(status["pending"].is_null().then(|| status.to_string()))
            };
            match self.proxies.keys().find_map(condition_at) {
                Some(_) if Instant::now() < deadline => sleep(Duration::from_secs(1)),
                remaining => return remaining,
            }
        }
    }

    /// Prints one row of the table. No thread's failures may span more than `limit_s`.
    pub(super) fn event(&mut self, name: &str, limit_s: i64, action: impl FnOnce(&mut Self)) {
        self.event_leaving(name, limit_s, &[], action);
    }

    /// `conditions` may remain in the status.
    pub(super) fn event_leaving(
        &mut self,
        name: &str,
        limit_s: i64,
        conditions: &[&str],
        action: impl FnOnce(&mut Self),
    ) {
        let start_ms = now_ms();
        action(self);
        let remaining = self.await_clean_status(conditions);
        let period = start_ms..self.await_confirmations();
        let requests: Vec<_> =
            self.applications.values().map(|it| requests::read(it, &period)).collect();
        let sends_of = |names: &[&str]| {
            let own = names.iter().map(|name| requests::read(&self.applications[name], &period));
            Failures::of(&own.collect::<Vec<_>>(), &["plain", "delayed"])
        };
        let [sends, go, python] = [&JAVA_NAMES[..], &["go"], &["python"]].map(sends_of);
        let [named, cancels, direct] =
            ["named", "cancel", "direct"].map(|kind| Failures::of(&requests, &[kind]));
        let duplicates = self.audit(name, &requests);
        let [named_ms, cancel_ms] = ["named", "cancel"]
            .map(|kind| requests::median_ms(&requests, kind, period.end - 3_000));
        let status = if remaining.is_none() { "yes" } else { "no" };
        eprintln!(
            "| {} | {name} | {sends} | {go} | {python} | {named} | {cancels} | {direct} | {duplicates} | {status} | \
             {named_ms}, {cancel_ms} |",
            self.title
        );
        self.violations.extend(remaining.map(|condition| format!("{name}: {condition} remains")));
        self.audit_consumers(name, limit_s, &period, &requests);
        self.print_interruptions(name, &ALTERNATING, &period);
        if self.applications.keys().any(|it| self.has_failed_too_long(it, limit_s, &period)) {
            self.report_failures(name, &requests);
        }
    }

    fn has_failed_too_long(&self, application: &str, limit_s: i64, period: &Range<i64>) -> bool {
        let may_miss_refresh = self.with_dead_name_server.contains(&application);
        let limit_s = match limit_s {
            ROUTE_REFRESH if application == "python" => PYTHON_ROUTE_REFRESH,
            ROUTE_REFRESH if may_miss_refresh => SECOND_ROUTE_REFRESH,
            _ => limit_s,
        };
        let failures = if application == "python" {
            self.excess_python_failures(period)
        } else {
            let requests = requests::read(&self.applications[application], period);
            Failures::of(&[requests], &["plain", "delayed", "named", "cancel"])
        };
        failures.failed > 0 && failures.window_ms >= limit_s * 1_000
    }

    /// Measures an event at the brokers with one direct application, and without proxies.
    pub(super) fn direct_event(mut self, name: &str, action: impl FnOnce(&mut Self)) {
        self.start_java("direct", CLIENTS[1], &[&self.namesrv()]);
        assert_eq!(self.await_consumers(&["direct-direct-9"]), None);
        let start_ms = now_ms();
        action(&mut self);
        let period = start_ms..self.await_confirmations();
        // A dead master keeps what it has confirmed in its last moment.
        let sends = requests::read(&self.applications["direct"], &(start_ms + 1_000..period.end));
        let keys = Vec::from_iter(sends.iter().filter(|it| it.is_confirmed).map(|it| &*it.key));
        let missing = self.await_consumers(&keys);
        self.print_interruptions(name, &["direct"], &period);
        assert!(!keys.is_empty(), "no send was confirmed");
        assert_eq!(missing, None);
    }

    /// Prints one line about the unnamed sends and the consumer of each of these applications.
    fn print_interruptions(&self, event: &str, names: &[&str], period: &Range<i64>) {
        let seconds = (period.end - period.start) / 1_000;
        let mut row = format!("interruptions | {} | {event} | {seconds} s |", self.title);
        for name in names {
            let mut sends = requests::read(&self.applications[name], period);
            sends.retain(|it| UNNAMED.contains(&&*it.kind));
            let confirmed = || sends.iter().filter(|it| it.is_confirmed);
            // Each kind has its own thread.
            let pause_of = |kind: &str| {
                let times = confirmed().filter(|it| it.kind == kind).map(|it| it.end_ms);
                requests::longest_gap_ms(times, period)
            };
            let kinds = UNNAMED.into_iter().filter(|kind| sends.iter().any(|it| it.kind == *kind));
            let receipts = Receipts::read(&self.applications[name]);
            row += &format!(
                " {name}: {} sends, {} failed, {} ms without a confirmed send, \
                 {} ms without consumption, longest wait in a queue {} ms |",
                sends.len(),
                sends.len() - confirmed().count(),
                kinds.map(pause_of).max().unwrap_or(period.end - period.start),
                receipts.longest_gap_ms(period),
                receipts.longest_wait_ms(period),
            );
        }
        eprintln!("{row}");
    }

    /// No unnamed send that an [`ALTERNATING`] client has started after `start_ms` may fail.
    pub(super) fn check_unnamed_sends_since(&mut self, start_ms: i64) {
        for name in ALTERNATING {
            let process = &self.applications[name];
            let mut sends = requests::read(process, &(start_ms..i64::MAX));
            sends.retain(|it| it.start_ms > start_ms && UNNAMED.contains(&&*it.kind));
            assert!(!sends.is_empty(), "{name} has sent nothing");
            let failed = sends.iter().filter(|it| !it.is_confirmed).take(3);
            self.violations.extend(failed.map(|it| requests::error_of(process, &it.key)));
        }
    }

    /// Leaves out the last [`PYTHON_CONNECT_FAILURES`], whatever their cause. The client connects
    /// again when it returns to a proxy after the fault.
    fn excess_python_failures(&self, period: &Range<i64>) -> Failures {
        let mut requests = requests::read(&self.applications["python"], period);
        let failed = requests.iter_mut().rev().filter(|it| !it.is_confirmed && it.kind != "direct");
        failed.take(PYTHON_CONNECT_FAILURES).for_each(|it| it.is_confirmed = true);
        Failures::of(&[requests], &["plain", "delayed"])
    }

    /// Returns a time at which all requests had been confirmed for 3 s, or gives up.
    fn await_confirmations(&self) -> i64 {
        for _ in 0..20 {
            let start_ms = now_ms();
            sleep(Duration::from_secs(3));
            let recent =
                self.applications.values().map(|it| requests::read(it, &(start_ms..i64::MAX)));
            let are_confirmed =
                |all: Vec<Request>| !all.is_empty() && all.iter().all(|it| it.is_confirmed);
            if recent.into_iter().all(are_confirmed) {
                break;
            }
        }
        now_ms()
    }

    fn report_failures(&mut self, event: &str, requests: &[Vec<Request>]) {
        for (application, requests) in self.applications.values().zip(requests) {
            let failed = || requests.iter().filter(|it| !it.is_confirmed);
            for request in failed().take(2).chain(failed().skip(2).last()) {
                let error = requests::error_of(application, &request.key);
                self.violations.push(format!("{event}: at {}: {error}", request.end_ms));
            }
        }
    }

    /// How often each key has arrived.
    fn deliveries(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for record in self.servers.delivered() {
            *counts.entry(record.get("KEYS").to_owned()).or_default() += 1;
        }
        counts
    }

    /// Checks that the confirmed sends arrive. Returns the duplicates of the proxies' clients.
    fn audit(&mut self, event: &str, requests: &[Vec<Request>]) -> usize {
        let sends =
            || requests.iter().flatten().filter(|it| ["plain", "delayed"].contains(&&*it.kind));
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let deliveries = self.deliveries();
            let missing = sends().find(|it| it.is_confirmed && !deliveries.contains_key(&it.key));
            if missing.is_none() || Instant::now() > deadline {
                self.violations.extend(missing.map(|it| format!("{event}: {} is lost", it.key)));
                return sends()
                    .filter_map(|it| deliveries.get(&it.key))
                    .map(|count| count - 1)
                    .sum();
            }
            sleep(Duration::from_millis(500));
        }
    }

    /// Checks that no cancelled or named message has arrived, and reports all violations.
    pub(super) fn finish(mut self) {
        let deliveries = self.deliveries();
        for request in self.applications.values().flat_map(|it| requests::read(it, &(0..i64::MAX)))
        {
            let is_withheld =
                request.kind == "named" || (request.kind == "cancel" && request.is_confirmed);
            if is_withheld && deliveries.contains_key(&request.key) {
                self.violations.push(format!("{} has arrived", request.key));
            }
        }
        self.proxies.keys().for_each(|side| self.keep_log(*side));
        let logs: Vec<_> =
            self.proxies.values().map(|it| tail(&it.dir().join("output.log"), 2_000)).collect();
        assert!(self.violations.is_empty(), "{:#?}\n{}", self.violations, logs.join("\n===\n"));
    }
}
