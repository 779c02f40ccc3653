//! The proxy process of one scenario, and its admin API.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use serde_json::Value;
use tempfile::TempDir;

use crate::accounts::{Account, acl_file};
use crate::process::{ProxyProcess, Settings};
use crate::runner::TIMEOUT;
use crate::scenario::{AclMode, Setup};

/// Small segments: a debug build needs seconds to scan one of the default size at each restart.
const STORE_FORMAT: &str =
    r#"{"format":2,"store":"0123456789abcdef","segment_bytes":262144,"first_segment":7}"#;

pub(crate) struct Proxy {
    pub(crate) process: ProxyProcess,
    _dir: TempDir,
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
        !matches!(&*self.state, "delivered" | "cancelled" | "completed")
    }
}

impl Proxy {
    pub(crate) fn start(setup: Setup, namesrv: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("combination").tempdir().unwrap();
        let (path, key) = (dir.path().to_str().unwrap(), Account::Proxy.key());
        let secret_file = format!("{path}/secret");
        fs::write(&secret_file, Account::Proxy.secret()).unwrap();
        fs::write(dir.path().join("plain_acl.yml"), acl_file()).unwrap();
        let mut flags = vec!["--skip-topics", "*-skipped", "--scrub-rate", "0B"];
        match setup.acl {
            AclMode::None => {}
            AclMode::Probe => flags.extend(["--acl", "probe"]),
            AclMode::File => flags.extend(["--acl", "file", "--acl-dir", path]),
        }
        if setup.account {
            flags.extend(["--access-key", &key, "--secret-key-file", &secret_file]);
        }
        if setup.observe {
            flags.extend(["--mode", "observe"]);
        }
        let mut settings = Settings::new(namesrv, dir.path()).flags(&flags);
        fs::create_dir(&settings.data_dir).unwrap();
        fs::write(settings.data_dir.join("FORMAT"), STORE_FORMAT).unwrap();
        if let Some(binary) = crate::variable("BINARY") {
            settings.binary = binary;
        }
        Self { process: ProxyProcess::start(settings), _dir: dir }
    }

    /// Restarts on new ports, because a parallel scenario may take the old ones.
    pub(crate) fn restart(&mut self) {
        self.process.settings.listen = "127.0.0.1:0".into();
        self.process.settings.admin = "127.0.0.1:0".into();
        self.process.restart();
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

    /// The value of a metric without labels, if this binary has it.
    pub(crate) fn metric(&self, name: &str) -> Option<i64> {
        let prefix = format!("rocketmq_timer_proxy_{name} ");
        let metrics = self.process.page("/metrics");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    /// Held and completed messages with this key. `None` while the proxy cannot tell.
    pub(crate) fn timers(&self, key: &str) -> Option<Vec<Timer>> {
        let mut timers = self.list(&format!("key={key}"))?;
        // A crash loses the last second of history, and a lookup by key then shows completed
        // messages as held. The list of held messages does not depend on history.
        let held = self.list("limit=1000")?;
        for timer in timers.iter_mut().filter(|timer| timer.is_held()) {
            if held.iter().all(|other| other.unique_key != timer.unique_key) {
                timer.state = "completed".into();
            }
        }
        Some(timers)
    }

    fn list(&self, query: &str) -> Option<Vec<Timer>> {
        match self.http("GET", &format!("/api/v1/timers?{query}"), "")? {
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
            // A commit stored the message between two lookups of this request.
            Some((400, body)) if body.to_string().contains("is a key of") => "unknown".into(),
            Some((503, _)) | None => "undecided".into(),
            Some(other) => panic!("unexpected response to {method} {unique_key}: {other:?}"),
        }
    }

    fn http(&self, method: &str, path: &str, body: &str) -> Option<(u16, Value)> {
        let mut stream = TcpStream::connect(&self.process.admin).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).ok()?;
        let response = std::io::read_to_string(stream).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
    }
}
