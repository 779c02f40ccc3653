//! The binary under test, operated through its command line and its HTTP API.

use std::fs;
use std::process::Command;
use std::sync::Mutex;

use serde_json::{Value, json};

use crate::child_guard::{now_ms, poll_until};
use crate::command::{Output, binary_under_test};
use crate::process::{ProxyProcess, Settings};
use crate::{acl, http, timeout};

const BROKER_PORTS: u16 = 8;

/// A running proxy, killed on drop.
pub(crate) struct Proxy {
    namesrv: String,
    admin: String,
    process: Mutex<ProxyProcess>,
}

impl Proxy {
    /// With `accounts`, the proxy gets `--acl file` and an account.
    pub(crate) fn start(namesrv: &str, accounts: Option<&str>, flags: &[&str]) -> Self {
        let mut settings =
            Settings::temporary(binary_under_test(crate::BINARY), namesrv).flags(flags);
        settings.reserve_broker_ports(BROKER_PORTS);
        if let Some(accounts) = accounts {
            acl::configure_proxy(&mut settings, accounts);
        }
        let process = ProxyProcess::start(settings);
        let namesrv = process.namesrv.clone();
        let admin = process.admin.clone();
        Self { namesrv, admin, process: Mutex::new(process) }
    }

    /// The name server address for clients.
    pub(crate) fn namesrv(&self) -> &str {
        &self.namesrv
    }

    pub(crate) fn log(&self) -> String {
        self.process.lock().unwrap().log()
    }

    /// Restarts the proxy with the timeouts of a release.
    pub(crate) fn use_short_timeouts(&self) {
        let mut process = self.process.lock().unwrap();
        process.settings.has_short_timeouts = true;
        process.restart();
    }

    /// Kills the proxy, and starts it again with an empty data directory.
    pub(crate) fn lose_disk(&mut self) {
        let process = self.process.get_mut().unwrap();
        process.kill();
        fs::remove_dir_all(&process.settings.data_dir).unwrap();
        process.start_again();
        process.settle();
    }

    /// Calls `/api/v1/{path}` until it succeeds and its response meets the condition.
    pub(crate) fn await_api(
        &self,
        method: &str,
        path: &str,
        body: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let path = format!("/api/v1/{path}");
        let call = || http::blocking_request(&self.admin, method, &path, body);
        let describe = || format!("another response to {method} {path} than {}", call().body);
        poll_until(timeout(), describe, || {
            let response = Some(call()).filter(|response| response.status < 300)?;
            Some(serde_json::from_str(&response.body).unwrap_or_default()).filter(&condition)
        })
    }

    /// Calls `/api/v1/{path}` once, and requires status 200.
    pub(crate) fn api(&self, method: &str, path: &str, body: &str) -> Value {
        let response =
            http::blocking_request(&self.admin, method, &format!("/api/v1/{path}"), body);
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        response.json()
    }

    /// Cancels the one message that `path` selects.
    pub(crate) fn cancel(&self, path: &str) {
        let response = self.api("DELETE", path, "");
        assert_eq!(response["complete"], true, "{response}");
        assert_eq!(outcomes(&response), ["never"], "{response}");
    }

    /// Gives the `count` messages that `path` selects a new delay, and returns the earliest time
    /// at which they can be due.
    pub(crate) fn reschedule(&self, path: &str, count: usize, delay_ms: i64) -> i64 {
        let earliest_ms = now_ms() + delay_ms;
        let body = json!({ "due": format!("{delay_ms}ms") }).to_string();
        let response = self.api("PATCH", path, &body);
        assert_eq!(response["complete"], true, "{response}");
        let moved = outcomes(&response).into_iter().filter(|outcome| *outcome == "moved");
        assert_eq!(moved.count(), count, "{response}");
        earliest_ms
    }

    /// Runs an admin command against this proxy.
    pub(crate) fn command(&self, arguments: &[&str]) -> Output {
        run(&[arguments, &["--admin", &self.admin]].concat())
    }
}

fn outcomes(response: &Value) -> Vec<&str> {
    let messages = response["messages"].as_array().into_iter().flatten();
    messages.filter_map(|message| message["outcome"].as_str()).collect()
}

/// Runs the binary to its end.
pub(crate) fn run(arguments: &[&str]) -> Output {
    Output::of(Command::new(binary_under_test(crate::BINARY)).args(arguments).env_clear())
}
