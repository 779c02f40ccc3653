//! Runs `verify` and the proxy on a directory, and observes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use tokio::task::spawn_blocking;

use super::binary;
use super::populate::State;
use crate::compat::http::Admin;
use crate::producer::Producer;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Intact,
    Damaged,
    CannotStart,
}

pub(super) async fn verify(data: &Path) -> Verdict {
    let mut command = Command::new(binary());
    command.arg("verify").arg(data);
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    match output.status.code() {
        Some(0) => Verdict::Intact,
        Some(1) if String::from_utf8_lossy(&output.stderr).contains("can still start") => {
            Verdict::Damaged
        }
        Some(1) => Verdict::CannotStart,
        _ => panic!("{output:?}"),
    }
}

#[derive(Debug)]
pub(super) struct Observed {
    /// The result of a lookup, by unique key.
    pub(super) messages: BTreeMap<String, State>,
    /// The ids and due times in the list of pending messages.
    pub(super) listed: BTreeSet<String>,
    pub(super) pauses: Vec<&'static str>,
    pub(super) has_alert: bool,
}

pub(super) struct Run {
    pub(super) process: ProxyProcess,
    pub(super) admin: Admin,
}

impl Run {
    /// Starts the proxy on `dir/data`. Returns its log if it exits instead.
    pub(super) async fn start(cluster: &Model, dir: &Path, flags: &[&str]) -> Result<Self, String> {
        Self::start_with(&cluster.namesrv_address(), dir, flags).await
    }

    pub(super) async fn start_with(
        namesrv: &str,
        dir: &Path,
        flags: &[&str],
    ) -> Result<Self, String> {
        let mut settings = Settings::new(binary(), namesrv, dir).flags(flags);
        settings.flags.push("--scrub-rate=1GiB".to_owned());
        let start = || ProxyProcess::try_start(settings).inspect(ProxyProcess::settle);
        let process = spawn_blocking(start).await.unwrap()?;
        Ok(Self { admin: Admin::at(&process.admin), process })
    }

    pub(super) async fn producer(&self) -> Producer {
        self.admin.ok("GET /ready").await;
        Producer::connect(&self.process.namesrv).await
    }

    pub(super) async fn stop(mut self) {
        spawn_blocking(move || self.process.stop()).await.unwrap();
    }

    pub(super) fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until a metric has at least this value, and returns the value.
    pub(super) async fn metric(&self, name: &str, at_least: u64) -> u64 {
        let value = |text: &str| {
            let prefix = format!("rocketmq_timer_proxy_{name}");
            let line = text.lines().find(|line| line.starts_with(&prefix)).unwrap();
            line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()
        };
        let response = self.admin.poll("GET /metrics", |it| value(&it.body) >= at_least).await;
        assert!(value(&response.body) >= at_least, "{name}: {}", self.log());
        value(&response.body)
    }

    /// Waits for the first response of the name server.
    pub(super) async fn has_adopted_cluster(&self) -> bool {
        let has_response = |body: &str| !body.contains("nameServer");
        let ready = self.admin.poll("GET /ready", |it| has_response(&it.body)).await;
        assert!(has_response(&ready.body), "{ready:?}");
        !ready.body.contains("ownCluster")
    }

    pub(super) async fn state_of(&self, name: &str) -> State {
        let response = self.admin.call(&format!("GET /api/v1/timers/{name}")).await;
        if response.status != 200 {
            return if response.status == 404 { State::Unknown } else { State::Undecided };
        }
        let found = response.json();
        let messages = found["messages"].as_array().unwrap();
        let is_held = |state: &str| ["pending", "overdue"].contains(&state);
        let held = messages.iter().find(|it| is_held(it["state"].as_str().unwrap()));
        match held {
            Some(message) => State::Pending { due_ms: message["dueMs"].as_i64().unwrap() },
            None => State::Completed(messages[0]["state"].as_str().unwrap().to_owned()),
        }
    }

    pub(super) async fn observe(&self, expected: &BTreeMap<String, State>) -> Observed {
        self.metric("store_scrubbed_at", 1).await;
        // Before any request, which might find what the proxy has not.
        let has_alert = self.metric("store_damaged", 0).await > 0;
        let mut messages = BTreeMap::new();
        for name in expected.keys() {
            messages.insert(name.clone(), self.state_of(name).await);
        }
        let list = self.admin.call("GET /api/v1/timers?limit=1000").await.json();
        let listed = list["messages"].as_array().into_iter().flatten();
        let listed = listed.map(|it| format!("{} {}", it["id"], it["dueMs"])).collect();
        let topics = self.admin.ok("GET /api/v1/topics").await.body;
        let mut pauses = vec!["first-pause", "second-pause"];
        pauses.retain(|reason| topics.contains(reason));
        Observed { messages, listed, pauses, has_alert }
    }
}
