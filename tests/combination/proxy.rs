//! The proxy process of one scenario, and its admin API.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::accounts::{Account, acl_file};
use crate::clock::{Clock, Timeline};
use crate::command::binary_under_test;
use crate::http::Request;
use crate::process::{ProxyProcess, Settings};
use crate::runner::TIMEOUT;
use crate::scenario::{AclMode, Scenario, Step};

/// Creates an empty data directory. Different numbers give different store and message ids.
pub(crate) fn create_store(data_dir: &Path, number: u64) {
    let format = json!({
        "format": 2,
        "store": format!("0123456789ab{number:04x}"),
        // A debug build needs seconds to scan a segment of the default size at each restart.
        "segment_bytes": 262_144,
        "first_segment": (number << 32) + 7,
    });
    fs::create_dir(data_dir).unwrap();
    fs::write(data_dir.join("FORMAT"), format.to_string()).unwrap();
}

pub(crate) struct Proxy {
    pub(crate) process: ProxyProcess,
    pub(crate) clock: Option<Clock>,
}

/// A message as the admin API lists it. Completed messages may lack their key.
#[derive(Debug, Clone, Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Timer {
    pub(crate) unique_key: String,
    pub(crate) state: String,
    pub(crate) due_ms: i64,
    pub(crate) refusals: u32,
}

impl Timer {
    pub(crate) fn is_held(&self) -> bool {
        !matches!(&*self.state, "delivered" | "cancelled" | "ended")
    }
}

impl Proxy {
    pub(crate) fn start(scenario: &Scenario, namesrv: &str) -> (Self, Timeline) {
        let setup = scenario.setup;
        let settings = Settings::temporary(binary_under_test(crate::BINARY), namesrv);
        let dir = settings.dir.clone();
        let path = dir.to_str().unwrap();
        fs::write(dir.join("plain_acl.yml"), acl_file()).unwrap();
        let mut flags = vec!["--skip-topics", "*-skipped", "--scrub-rate", "0B"];
        match setup.acl {
            AclMode::None => {}
            AclMode::Probe => flags.extend(["--acl", "probe"]),
            AclMode::File => flags.extend(["--acl", "file", "--acl-dir", path]),
        }
        if setup.observe {
            flags.extend(["--mode", "observe"]);
        }
        if setup.store.is_some_and(|store| !store.has_history) {
            flags.extend(["--history", "0s"]);
        }
        if setup.store.is_some_and(|store| store.has_tiny_memory) {
            flags.extend(["--near-memory", "64KiB"]);
        }
        let quota = setup.quota.map(|limit| format!("--max-pending=*-held={limit}"));
        flags.extend(quota.as_deref());
        if scenario.steps.iter().any(Step::is_send_back) {
            flags.extend(["--retry-delays", "*=1h"]);
        }
        let mut settings = settings.flags(&flags);
        if setup.account {
            settings.set_account(&Account::Proxy.key(), &Account::Proxy.secret());
        }
        settings.has_short_timeouts = scenario.steps.iter().any(Step::causes_timeouts);
        let (clock, timeline) =
            setup.store.map(|store| Clock::install(&mut settings, store.time_of_day_ms)).unzip();
        create_store(&settings.data_dir, 0);
        let proxy = Self { process: ProxyProcess::start(settings), clock };
        (proxy, timeline.unwrap_or_default())
    }

    /// Restarts on new ports. The next step
    /// meets the startup.
    pub(crate) fn restart(&mut self) {
        self.process.settings.change_ports();
        self.process.restart_unsettled();
    }

    /// Leaves the process stopped.
    pub(crate) fn break_index(&mut self) {
        self.process.kill();
        let index = self.process.settings.data_dir.join("keys");
        if index.is_dir() {
            fs::remove_dir_all(&index).unwrap();
        }
        fs::write(&index, "not a directory").unwrap();
        // The proxy would move the file to the first of these names that is free.
        for number in 1..=100 {
            fs::write(index.with_extension(format!("foreign-{number}")), "").unwrap();
        }
    }

    pub(crate) fn repair_index(&self) {
        let index = self.process.settings.data_dir.join("keys");
        if index.is_file() {
            fs::remove_file(index).unwrap();
        }
    }

    pub(crate) fn metric(&self, name: &str) -> Option<i64> {
        self.process.find_metric(name)
    }

    /// Held and completed messages with this key. `None` while the proxy cannot tell.
    pub(crate) fn timers(&self, key: &str) -> Option<Vec<Timer>> {
        match self.http("GET", &format!("/api/v1/timers?key={key}"), "")? {
            (200, mut body) => Some(serde_json::from_value(body["messages"].take()).unwrap()),
            (404, _) => Some(Vec::new()),
            _ => None,
        }
    }

    /// Cancels or reschedules one message. Returns the API's outcome, or `unknown` for a 404.
    pub(crate) fn change(&self, method: &str, unique_key: &str, body: &str) -> String {
        match self.http(method, &format!("/api/v1/timers/{unique_key}"), body) {
            Some((200, body)) => body["messages"][0]["outcome"].as_str().unwrap().into(),
            Some((404, _)) => "unknown".into(),
            Some((503, _)) | None => "undecided".into(),
            Some(other) => panic!("unexpected response to {method} {unique_key}: {other:?}"),
        }
    }

    fn http(&self, method: &str, path: &str, body: &str) -> Option<(u16, Value)> {
        let request = Request::new(method, path).body(body).timeout(TIMEOUT);
        let response = request.blocking_send(&self.process.admin).ok()?;
        Some((response.status, serde_json::from_str(&response.body).ok()?))
    }
}
