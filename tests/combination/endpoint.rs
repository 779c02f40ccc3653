//! The addresses of a proxy, and its exports.

use std::path::PathBuf;

use serde_json::Value;

use crate::client::own_broker_address;
use crate::http::{Request, Response};
use crate::process::ProxyProcess;
use crate::runner::TIMEOUT;

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) namesrv: String,
    pub(crate) admin: String,
    pub(crate) data_dir: PathBuf,
}

/// One message of an export.
#[derive(Debug, Clone)]
pub(crate) struct Exported {
    pub(crate) unique_key: String,
    pub(crate) due_ms: i64,
    pub(crate) line: String,
}

impl Endpoint {
    pub(crate) fn of(process: &ProxyProcess) -> Self {
        Self {
            namesrv: process.namesrv.clone(),
            admin: process.admin.clone(),
            data_dir: process.settings.data_dir.clone(),
        }
    }

    /// See [`own_broker_address`].
    pub(crate) fn broker_address(&self, topic: &str, name: Option<&str>) -> Option<String> {
        own_broker_address(&self.namesrv, &self.data_dir, topic, name)
    }

    /// Calls `/api/v1/{path}`. Status 0 means no response.
    pub(crate) fn api(&self, method: &str, path: &str, body: &str) -> Response {
        self.send(Request::api(method, path).body(body))
    }

    /// Status 0 means no response.
    pub(crate) fn send(&self, request: Request) -> Response {
        request.timeout(TIMEOUT).blocking_send(&self.admin).unwrap_or_default()
    }

    /// `None` if there is no response.
    pub(crate) fn readiness(&self) -> Option<Response> {
        Request::get("/ready").timeout(TIMEOUT).blocking_send(&self.admin).ok()
    }

    /// The messages that are due within four days. Empty if the proxy cannot export now.
    pub(crate) fn export(&self, topic: &str) -> Vec<Exported> {
        let response = self.api("GET", &format!("export?topic={topic}&to=4d"), "");
        response.body.lines().filter_map(Exported::parse).collect()
    }

    /// Returns the result for each message. Those without a response have `undecided`.
    pub(crate) fn import(&self, messages: &[Exported]) -> Vec<String> {
        let file: String = messages.iter().map(|message| message.line.clone() + "\n").collect();
        let response = self.api("POST", "import", &file);
        if response.status != 200 {
            return vec!["undecided".into(); messages.len()];
        }
        let results: Vec<String> = response.body.lines().map(String::from).collect();
        assert_eq!(results.len(), messages.len(), "{response:?}");
        results.iter().map(|line| line.split(' ').next().unwrap().into()).collect()
    }
}

impl Exported {
    fn parse(line: &str) -> Option<Self> {
        let due_ms = serde_json::from_str::<Value>(line).ok()?["dueMs"].as_i64()?;
        let (_, rest) = line.split_once(r"UNIQ_KEY\u0001")?;
        let unique_key = rest.split(['\\', '"']).next()?.into();
        Some(Self { unique_key, due_ms, line: line.into() })
    }
}

/// Whether an import with this result may have stored the message.
pub(crate) fn may_have_restored(result: &str) -> bool {
    !matches!(result, "known" | "refused")
}
