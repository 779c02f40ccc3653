//! The ONS SDK, RocketMQ-Spring, the newest Java client, Python and Node.js, each through the proxy
//! and with a direct connection. tests/clients/README.md describes their drivers.
//! `tests/run.sh interop` runs all clients on all broker versions; `--all` runs some on one.

mod table;

use std::fs;

use crate::child_guard::{ChildGuard, poll_until};
use crate::cluster::scratch_dir;
use crate::driver::Consumer;
use crate::harness::{self, Harness, RECEIVE_TIMEOUT, find};

use super::client_features::driver_command;
use super::every_version::brokers;
use table::{CLIENTS, Client, DELAY_SEC, LEVEL, NONE, Outcome, Runtime};

/// Environment variable with space-separated client names.
const CLIENTS_VAR: &str = "ROCKETMQ_TIMER_PROXY_TEST_CLIENTS";
/// Longer than the broker takes to check back, so that an early commit shows.
const DELAY_MS: i64 = 5_000;
/// Level 2 is `DELAY_MS`.
const DELAY_LEVEL: i64 = 2;
/// For a delay that must have no effect: if it had one, the message would not arrive in this test.
const IGNORED_MS: i64 = 7_200_000;
const IGNORED_LEVEL: i64 = 18;
const EXCESSIVE_MS: i64 = 3_700 * 86_400_000;

#[test]
fn clients_send_and_consume_through_the_proxy_and_directly() {
    let names = std::env::var(CLIENTS_VAR).expect("tests/run.sh selects the clients");
    let by_name = |name| CLIENTS.iter().find(|it| it.name == name).expect("a known client");
    let clients: Vec<_> = names.split_whitespace().map(by_name).collect();
    assert!(!clients.is_empty(), "{CLIENTS_VAR} is empty");
    for broker in brokers() {
        if broker == "4.9.7" {
            check_clients(&harness::lock(), &broker, &clients);
        } else {
            check_clients(&Harness::start(&broker), &broker, &clients);
        }
    }
}

fn check_clients(harness: &Harness, broker: &str, clients: &[&Client]) {
    let proxy = harness.proxy();
    // Clients run concurrently to save time, but only one Java client at once: JVMs start slowly.
    for group in clients.chunk_by(|_, next| !matches!(next.runtime, Runtime::Java)) {
        let mut runs = Vec::new();
        for client in group {
            runs.push(Run::start(harness, client, &proxy.namesrv, Route::Proxy));
            runs.push(Run::start(harness, client, &harness.cluster.namesrv, Route::Direct));
        }
        for run in runs {
            run.check(harness);
            println!("{} on broker {broker}: {} cases passed", run.topic, run.cases.len());
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Route {
    Proxy,
    Direct,
}

struct Case {
    /// The driver's argument, which is also the message body.
    body: String,
    outcome: Outcome,
}

impl Case {
    fn new(&(mode, property, through_proxy): &(&str, &str, Outcome), route: Route) -> Case {
        let outcome = match (route, through_proxy) {
            // A stock 4.x broker implements only levels.
            (Route::Direct, Outcome::Delayed) if property != LEVEL => Outcome::Immediate,
            (Route::Direct, Outcome::RejectedByProxy(_)) => Outcome::Immediate,
            _ => through_proxy,
        };
        let (level, ms) = match (through_proxy, outcome) {
            (Outcome::RejectedByProxy(_), _) => (IGNORED_LEVEL, EXCESSIVE_MS),
            (_, Outcome::Immediate | Outcome::Merged) => (IGNORED_LEVEL, IGNORED_MS),
            _ => (DELAY_LEVEL, DELAY_MS),
        };
        let value = match property {
            NONE => 0,
            LEVEL => level,
            DELAY_SEC => ms / 1000,
            _ => ms,
        };
        Case { body: format!("{mode}:{property}:{value}"), outcome }
    }

    /// The bodies that this case adds to the topic.
    fn bodies(&self) -> Vec<String> {
        match self.outcome {
            Outcome::Delayed | Outcome::Immediate if self.body.starts_with("batch:") => {
                vec![self.body.clone(), format!("beside {}", self.body)]
            }
            Outcome::Delayed | Outcome::Immediate => vec![self.body.clone()],
            // The client cuts a body at its first zero byte, and a batch starts with one.
            Outcome::Merged => vec![String::new()],
            _ => Vec::new(),
        }
    }
}

/// One driver process with its own topic.
struct Run<'a> {
    topic: String,
    cases: Vec<Case>,
    /// Reports store times, which not every client exposes.
    observer: Consumer<'a>,
    process: ChildGuard,
}

impl<'a> Run<'a> {
    fn start(harness: &'a Harness, client: &Client, namesrv: &str, route: Route) -> Run<'a> {
        let topic = harness.topic(&format!("{}-{route:?}", client.name), 1);
        let observer = harness.direct_consumer(&topic);
        let cases: Vec<_> = client.cases.iter().map(|row| Case::new(row, route)).collect();
        // Clients write their logs to the home directory.
        let dir = scratch_dir("interop-client");
        let home = dir.display().to_string();
        let mut command = driver_command(("", client.name, ""), &home);
        command.extend([namesrv.to_owned(), topic.clone()]);
        command.extend(cases.iter().map(|case| case.body.clone()));
        let process = ChildGuard::spawn(&command, &[("HOME", &home)], dir);
        Run { topic, cases, observer, process }
    }

    fn check(&self, harness: &Harness) {
        let topic = &self.topic;
        let start_times: Vec<_> = self.cases.iter().map(|case| self.check_send(case)).collect();
        let mut expected: Vec<_> = self.cases.iter().flat_map(Case::bodies).collect();
        expected.sort();

        let mut received = self.await_output("all messages", |output| {
            let bodies = output.lines().filter_map(|line| line.strip_prefix("received "));
            Some(bodies.map(str::to_owned).collect::<Vec<_>>())
                .filter(|bodies| bodies.len() >= expected.len())
        });
        received.sort();
        assert_eq!(received, expected, "{topic}: the client's own consumer");

        let stored = self.observer.messages(expected.len(), RECEIVE_TIMEOUT);
        for (case, start_ms) in self.cases.iter().zip(start_times) {
            if let (Outcome::Delayed, Some(start_ms)) = (case.outcome, start_ms) {
                let early = start_ms + DELAY_MS - find(&stored, &case.body).store_timestamp;
                assert!(early <= 0, "{topic}: {} was stored {early} ms early", case.body);
            }
        }
        let count = i64::try_from(expected.len()).expect("in range");
        assert_eq!(harness.stored_count(topic, 1), count, "{topic}: {stored:?}");
    }

    /// Checks what the client reported for a send. Returns its start time if it succeeded.
    fn check_send(&self, case: &Case) -> Option<i64> {
        let line = self.await_output(&case.body, |output| {
            let is_result = |line: &&str| {
                let mut words = line.split(' ');
                matches!(words.next(), Some("sent" | "failed")) && words.next() == Some(&case.body)
            };
            output.lines().find(is_result).map(str::to_owned)
        });
        let context = format!("{}: expected {:?}, got: {line}", self.topic, case.outcome);
        match case.outcome {
            Outcome::RejectedByClient(error)
            | Outcome::RejectedByProxy(error)
            | Outcome::RolledBack(Some(error)) => {
                assert!(line.starts_with("failed ") && line.contains(error), "{context}");
                None
            }
            Outcome::Delayed | Outcome::Immediate | Outcome::Merged | Outcome::RolledBack(None) => {
                assert!(line.starts_with("sent "), "{context}");
                Some(line.split(' ').nth(2).and_then(|ms| ms.parse().ok()).expect("a start time"))
            }
        }
    }

    /// Polls the complete lines that the driver has printed.
    fn await_output<T>(&self, what: &str, ready: impl Fn(&str) -> Option<T>) -> T {
        let describe = || format!("{what} on {}: {}", self.topic, self.process.output_tail());
        poll_until(RECEIVE_TIMEOUT, describe, || {
            let output = fs::read(self.process.dir().join("output.log")).ok()?;
            ready(String::from_utf8_lossy(&output).rsplit_once('\n')?.0)
        })
    }
}
