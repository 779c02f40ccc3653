//! A Prometheus server with the shipped files.

use std::collections::BTreeMap;
use std::fs;

use serde::Deserialize;
use serde_json::json;

use super::read_source;
use crate::child_guard::{ChildGuard, poll_until};
use crate::cluster::{from_env, scratch_dir};
use crate::http::{Request, Response};
use crate::ports::ReservedPorts;
use crate::runner::TIMEOUT;

const SHIPPED_TARGETS: &str = r#"["10.0.0.7:9878", "10.0.0.8:9878"]"#;
/// The proxy's own timers keep their length, so a higher factor makes brief conditions fire.
const SPEEDUP: u64 = 4;
/// The time that the rules give a proxy to restart and to catch up, which no test can speed up.
const RECOVERY_PERIODS: [&str; 4] = [
    "expr: rocketmq_timer_proxy:down\n        for: 1m",
    r#"{cause!=""}[5m]"#,
    r#"code!=""}[5m]"#,
    r#"alertstate="firing"}[5m]"#,
];

pub(super) struct Files {
    pub(super) config: String,
    pub(super) rules: String,
}

impl Files {
    pub(super) fn shipped() -> Self {
        Self {
            config: read_source("deploy/monitoring/prometheus.yml"),
            rules: read_source("deploy/monitoring/alerts.yml"),
        }
    }

    pub(super) fn accelerated() -> Self {
        Self::shortened_by(crate::variable("SPEEDUP").unwrap_or(SPEEDUP))
    }

    /// Divides every interval, range and `for`, except for the recovery periods.
    pub(super) fn shortened_by(factor: u64) -> Self {
        let Self { config, rules } = Self::shipped();
        let mut rules = shorten(&rules, factor);
        for period in RECOVERY_PERIODS {
            let shortened = shorten(period, factor);
            assert_eq!(rules.matches(&shortened).count(), 1, "{period}");
            rules = rules.replace(&shortened, period);
        }
        Self { config: shorten(&config, factor), rules }
    }
}

fn shorten(text: &str, factor: u64) -> String {
    let is_separator = |it: char| !it.is_ascii_alphanumeric();
    let shorten_word = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let units = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400)];
        let seconds = units.iter().find_map(|(unit, seconds)| {
            Some(word.strip_suffix(*unit)?.parse::<u64>().ok()? * seconds)
        });
        match seconds {
            Some(seconds) => part.replace(word, &format!("{}ms", seconds * 1_000 / factor)),
            None => part.to_owned(),
        }
    };
    text.split_inclusive(is_separator).map(shorten_word).collect()
}

#[derive(Debug, Deserialize)]
pub(super) struct Sample {
    pub(super) metric: BTreeMap<String, String>,
    value: (f64, String),
}

impl Sample {
    pub(super) fn value(&self) -> f64 {
        self.value.1.parse().unwrap()
    }
}

pub(super) struct Prometheus {
    address: String,
    process: ChildGuard,
}

impl Prometheus {
    pub(super) fn start(files: &Files, targets: &[&str]) -> Self {
        let dir = scratch_dir("prometheus");
        assert!(files.config.contains(SHIPPED_TARGETS));
        let config = files.config.replace(SHIPPED_TARGETS, &json!(targets).to_string());
        fs::write(dir.join("prometheus.yml"), config).unwrap();
        fs::write(dir.join("alerts.yml"), &files.rules).unwrap();
        let port = ReservedPorts::new(1);
        let address = port.address();
        let binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_PROMTOOL").with_file_name("prometheus");
        let command = [
            binary.display().to_string(),
            format!("--config.file={}/prometheus.yml", dir.display()),
            format!("--storage.tsdb.path={}/data", dir.display()),
            format!("--web.listen-address={address}"),
        ];
        let this =
            Self { address, process: ChildGuard::spawn(&command, &[], dir).with_ports(port) };
        let ready = || this.get("/-/ready").filter(|it| it.status == 200);
        poll_until(TIMEOUT, || format!("Prometheus: {}", this.process.output_tail()), ready);
        this
    }

    fn get(&self, path: &str) -> Option<Response> {
        Request::get(path).timeout(TIMEOUT).blocking_send(&self.address).ok()
    }

    pub(super) fn query(&self, expression: &str) -> Vec<Sample> {
        let encoded: String = form_urlencoded::byte_serialize(expression.as_bytes()).collect();
        let response = self.get(&format!("/api/v1/query?query={encoded}")).unwrap();
        assert_eq!(response.status, 200, "{expression}: {}", response.body);
        serde_json::from_value(response.json()["data"]["result"].take()).unwrap()
    }

    pub(super) fn has(&self, expression: &str) -> bool {
        !self.query(expression).is_empty()
    }

    /// `NAME SEVERITY CODE` for each time that an alert has begun to fire, sorted.
    pub(super) fn fired(&self) -> Vec<String> {
        let starts = r#"ALERTS_FOR_STATE and ignoring (alertstate) ALERTS{alertstate="firing"}"#;
        let mut all = Vec::new();
        for sample in self.query(&format!("changes(({starts})[1h:2s]) + 1")) {
            let labels = ["alertname", "severity", "code"].map(|it| sample.metric.get(it).cloned());
            let line = Vec::from_iter(labels.into_iter().flatten()).join(" ");
            all.extend(std::iter::repeat_n(line, sample.value() as usize));
        }
        all.sort();
        all
    }

    pub(super) fn assert_no_rule_failed(&self) {
        let log = fs::read_to_string(self.process.dir().join("output.log")).unwrap();
        let is_failure =
            |line: &&str| line.contains("rule manager") && !line.contains("level=info");
        assert_eq!(log.lines().find(is_failure), None);
    }
}
