//! Runs each feature with each client line, and generates the table in
//! docs/reference/compatibility.md. tests/clients/README.md describes the drivers.

use std::fs;

use serde_json::Value;

use crate::child_guard::{ChildGuard, poll_until};
use crate::cluster::{JVM_FLAGS, dir_variable, from_env, scratch_dir};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT};
use crate::process::ProxyProcess;
use crate::proxy::{start_external_proxy, start_proxy};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/compatibility.md");
const MARKERS: [&str; 2] = ["<!-- client results -->", "<!-- end of client results -->"];
const HEADINGS: &str = "| Client | Due time | Level | Batch | Transaction | Expiry | Series | \
    Replace, cancel | Retry delays | External retry |\n|---|---|---|---|---|---|---|---|---|---|";

/// The name in the table, the driver, and other jars than the driver's own.
type Client = (&'static str, &'static str, &'static str);

const SPRING_2_2: Client = ("RocketMQ-Spring 2.2.3", "spring", "2.2.3_spring");
const PYTHON: Client = ("Python `rocketmq` 0.4.4", "python", "");
const CLIENTS: [Client; 14] = [
    ("Java 4.3.0", "java5", "4.3.0"),
    ("Java 4.9.7", "java5", "4.9.7"),
    ("Java 5.1.4", "java5", "5.1.4_broker"),
    ("Java 5.3.3", "java5", "5.3.3"),
    ("Java 5.5.0", "java5", "5.5.0"),
    ("RocketMQ-Spring 2.0.4", "spring", "2.0.4_spring"),
    ("RocketMQ-Spring 2.1.1", "spring", "2.1.1_spring"),
    SPRING_2_2,
    ("RocketMQ-Spring 2.3.1", "spring", "2.3.1_spring"),
    ("RocketMQ-Spring 2.3.6", "spring", "2.3.6_spring"),
    ("ONS SDK 1.8.8.8", "ons", ""),
    ("Go 2.1.2", "go", ""),
    PYTHON,
    ("Node.js ali-ons 3.12.0", "node", ""),
];

/// Each case with a field that the lookup of its held message must have.
const HELD: [(&str, &str); 6] = [
    ("send:__STARTDELIVERTIME:3600000", "due"),
    ("send:DELAY:18", "due"),
    ("batch:__STARTDELIVERTIME:3600000", "due"),
    ("commit:__STARTDELIVERTIME:3600000", "due"),
    ("send:__STARTDELIVERTIME:3600000:SCHEDULE_EXPIRE_MS=600000", "expires"),
    ("send:none:0:SCHEDULE_NAME=s:SCHEDULE_MODE=repeat:SCHEDULE_REPEAT=1h", "series"),
];
/// Only the last one remains.
const NAMED: [&str; 4] = [
    "send:__STARTDELIVERTIME:3600000:SCHEDULE_NAME=paid",
    "send:none:0:SCHEDULE_NAME=paid:SCHEDULE_MODE=cancel",
    "send:__STARTDELIVERTIME:3600000:SCHEDULE_NAME=seen",
    "send:__STARTDELIVERTIME:7200000:SCHEDULE_NAME=seen",
];
const FAIL: &str = "fail:none:0";

/// These clients return a failed message to its store host.
#[test]
fn spring_2_2_and_python_have_the_documented_features() {
    let page = fs::read_to_string(PAGE).unwrap();
    for client in [SPRING_2_2].into_iter().chain(cfg!(target_arch = "x86_64").then_some(PYTHON)) {
        let row = row(&harness::lock(), client);
        assert!(page.contains(&row), "{row}");
    }
}

#[test]
#[ignore = "run by tests/run.sh clients"]
fn the_table_is_current() {
    let rows = CLIENTS.map(|client| row(&harness::lock(), client)).join("\n");
    let (old, [begin, end]) = (fs::read_to_string(PAGE).unwrap(), MARKERS);
    let (before, after) = (old.split_once(begin).unwrap().0, old.split_once(end).unwrap().1);
    let new = format!("{before}{begin}\n\n{HEADINGS}\n{rows}\n\n{end}{after}");
    fs::write(PAGE, &new).unwrap();
    assert!(new == old, "the table has changed; review it with git diff");
}

fn row(harness: &Harness, client: Client) -> String {
    let (namesrv, flags) = (&harness.cluster.namesrv, ["--retry-delays", "*=1h"]);
    let proxy = start_proxy(namesrv, &flags);
    let cases = [&HELD.map(|it| it.0)[..], &NAMED, &[FAIL]].concat();
    let run = Run::start(harness, client, &proxy.namesrv.clone(), proxy, &cases);
    let (proxy, ports) = start_external_proxy(namesrv, &flags);
    let external = Run::start(harness, client, &ports.address(), proxy, &[FAIL]);

    run.until("the last send", || run.has_line(&format!("sent {FAIL} ")).then_some(()));
    let word = |works| if works { "yes" } else { "no" };
    let mut cells = HELD.map(|(case, field)| word(run.is_held_and_delivered(case, field))).to_vec();
    cells.push(word(NAMED.map(|it| run.held_id(it).is_some()) == [false, false, false, true]));
    cells.push(run.until("a held or reported retry", || {
        let is_reported = run.proxy.admin_get("/api/v1/status").contains("retry-delays-ignored");
        is_reported.then_some("reported").or(run.held_id(FAIL).map(|_| "yes"))
    }));
    cells.push(external.until("the send-back at the proxy", || {
        let is_relayed = external.proxy.metric("intercept_relayed_retries_total") > 0;
        (is_relayed || external.held_id(FAIL).is_some()).then_some("yes")
    }));
    let row = format!("| {} | {} |", client.0, cells.join(" | "));
    println!("{row}");
    row
}

/// One driver process with its own topic and proxy.
struct Run {
    process: ChildGuard,
    proxy: ProxyProcess,
}

impl Run {
    fn start(
        harness: &Harness,
        client: Client,
        namesrv: &str,
        proxy: ProxyProcess,
        cases: &[&str],
    ) -> Self {
        let dir = scratch_dir("interop-client");
        let home = dir.display().to_string();
        let mut command = driver_command(client, &home);
        command.extend([namesrv.to_owned(), harness.topic("Features", 1)]);
        command.extend(cases.iter().map(ToString::to_string));
        Self { process: ChildGuard::spawn(&command, &[("HOME", &home)], dir), proxy }
    }

    fn is_held_and_delivered(&self, case: &str, field: &str) -> bool {
        // A commit is one-way.
        if case.starts_with("commit:") && self.has_line(&format!("sent {case} ")) {
            self.until("the commit", || self.held_id(case));
        }
        let Some(id) = self.held_id(case) else { return false };
        let path = format!("/api/v1/timers/{id}");
        let found: Value = serde_json::from_str(&self.proxy.admin_get(&path)).unwrap();
        self.proxy.expect_ok("PATCH", &path, r#"{"due": "0s"}"#);
        self.until(case, || self.has_line(&format!("received {case}\n")).then_some(()));
        !found["messages"][0][field].is_null()
    }

    fn held_id(&self, case: &str) -> Option<String> {
        let held = self.proxy.export_json().into_iter().find(|it| it["body"] == case)?;
        held["id"].as_str().map(str::to_owned)
    }

    fn has_line(&self, text: &str) -> bool {
        let output = fs::read(self.process.dir().join("output.log")).unwrap_or_default();
        String::from_utf8_lossy(&output).contains(text)
    }

    fn until<T>(&self, what: &str, ready: impl FnMut() -> Option<T>) -> T {
        poll_until(RECEIVE_TIMEOUT, || format!("{what}: {}", self.process.output_tail()), ready)
    }
}

/// Clients write their logs to `home`.
pub(super) fn driver_command((_, driver, jars): Client, home: &str) -> Vec<String> {
    let path = |variable: &str| from_env(variable).display().to_string();
    let dir = || path(&format!("ROCKETMQ_TIMER_PROXY_TEST_CLIENT_{}", driver.to_uppercase()));
    match driver {
        "go" => vec![path("ROCKETMQ_TIMER_PROXY_TEST_GO"), "cases".to_owned()],
        "python" => vec!["python3".to_owned(), dir() + "/main.py"],
        "node" => vec!["node".to_owned(), dir() + "/main.js"],
        _ => {
            let jars =
                if jars.is_empty() { dir() + "/jars" } else { path(&dir_variable("JARS", jars)) };
            let (home, classes) = (format!("-Duser.home={home}"), format!("{}:{jars}/*", dir()));
            let for_spring_boot_2_0 = "--add-opens=java.base/java.lang=ALL-UNNAMED";
            let words =
                [&["java", for_spring_boot_2_0], JVM_FLAGS, &[&home, "-cp", &classes, "Main"]];
            words.concat().into_iter().map(str::to_owned).collect()
        }
    }
}
