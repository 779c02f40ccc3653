//! Common calls to a running proxy's admin server. All calls block.

use serde_json::Value;

use crate::http::blocking_request;
use crate::process::ProxyProcess;

const METRIC_PREFIX: &str = "rocketmq_timer_proxy_";

impl ProxyProcess {
    /// Sends a GET, requires status 200, and returns the body.
    #[track_caller]
    pub fn admin_get(&self, path: &str) -> String {
        self.expect_ok("GET", path, "")
    }

    /// Requires status 200, and returns the body.
    #[track_caller]
    pub fn expect_ok(&self, method: &str, path: &str, body: &str) -> String {
        let response = blocking_request(&self.admin, method, path, body);
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        response.body
    }

    /// The value of a series, named with its labels but without the common prefix.
    pub fn find_metric(&self, series: &str) -> Option<i64> {
        let start = format!("{METRIC_PREFIX}{series} ");
        let page = self.admin_get("/metrics");
        let value = page.lines().find_map(|line| line.strip_prefix(&start))?;
        Some(value.parse().unwrap_or_else(|_| panic!("{series} has the value {value}")))
    }

    /// The value of a series, or the sum over all labels of a family. 0 if there is none.
    pub fn metric(&self, family: &str) -> u64 {
        let name = format!("{METRIC_PREFIX}{family}");
        self.admin_get("/metrics")
            .lines()
            .filter_map(|line| line.strip_prefix(&name))
            .filter(|rest| rest.starts_with([' ', '{']))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<u64>().ok())
            .sum()
    }

    /// Holds back the deliveries of a topic, so that a slow test cannot be overtaken by them.
    #[track_caller]
    pub fn pause(&self, topic: &str) {
        self.expect_ok("PUT", &format!("/api/v1/pauses?topic={topic}"), r#"{"for": "1h"}"#);
    }

    #[track_caller]
    pub fn resume(&self, topic: &str) {
        self.expect_ok("DELETE", &format!("/api/v1/pauses?topic={topic}"), "");
    }

    /// Reschedules a held message.
    #[track_caller]
    pub fn deliver_now(&self, id: &str) {
        self.expect_ok("PATCH", &format!("/api/v1/timers/{id}"), r#"{"due": "0s"}"#);
    }

    /// All pending messages, as the lines of an export.
    pub fn export_json(&self) -> Vec<Value> {
        let lines = self.admin_get("/api/v1/export");
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}
