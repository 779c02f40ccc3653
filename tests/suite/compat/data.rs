//! Data directories and export files of each release load completely, and their messages are
//! delivered once, intact, in order, never early, and with a signature that the broker accepts.

mod record;
mod series;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::app::App;
use rocketmq_timer_proxy::clock::{Alarm, Clock, EpochMs, ManualClock, SystemClock};
use rocketmq_timer_proxy::config::{BrokerPorts, Settings};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::Samples;
use super::cluster::{Cluster, HalfMessage, PROXY, QUEUE, SENDER, StoredMessage, TOPIC};
use super::http::Admin;
use crate::support::data_dir::replace_broker_address;
use crate::support::with_timeout;

/// The user flag of every message.
const FLAG: i32 = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    NoAcl,
    /// The broker has ACL enabled, and the proxy has `--acl file` and an account.
    ProxyAccount,
    /// The broker has ACL enabled, and only the sender's signature can deliver a message.
    SenderSigned,
}

impl Setup {
    const ALL: [Self; 3] = [Self::NoAcl, Self::ProxyAccount, Self::SenderSigned];

    fn file(self, suffix: &str) -> String {
        match self {
            Self::NoAcl => format!("no-acl.{suffix}"),
            Self::ProxyAccount => format!("proxy-account.{suffix}"),
            Self::SenderSigned => format!("sender-signed.{suffix}"),
        }
    }
}

/// What a recorded data directory contains.
#[derive(Serialize, Deserialize)]
struct Manifest {
    killed_ms: EpochMs,
    broker_address: String,
    halves: Vec<HalfMessage>,
    messages: Vec<Message>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Message {
    /// Its unique key, from which its key and body are derived.
    name: String,
    id: String,
    state: String,
    due_ms: EpochMs,
    /// Queue offset of the half message that was committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    half: Option<usize>,
}

fn body_of(name: &str) -> Vec<u8> {
    if name == "binary" { vec![0xff, 0, 0xfe] } else { format!("订单 {name}").into_bytes() }
}

/// Writes `plain_acl.yml` into `dir`, and returns the file with the proxy's secret.
fn write_acl_files(dir: &Path) -> PathBuf {
    let accounts = [SENDER, PROXY].map(|(key, secret)| {
        format!("- accessKey: {key}\n  secretKey: {secret}\n  defaultTopicPerm: PUB\n")
    });
    fs::write(dir.join("plain_acl.yml"), format!("accounts:\n{}", accounts.concat())).unwrap();
    fs::write(dir.join("secret"), PROXY.1).unwrap();
    dir.join("secret")
}

/// Manual wall time, real timeouts.
struct ReplayClock(ManualClock, SystemClock);

impl Clock for ReplayClock {
    fn wall_ms(&self) -> EpochMs {
        self.0.wall_ms()
    }

    fn monotonic(&self) -> Duration {
        self.1.monotonic()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.0.alarm()
    }
}

/// This build, started at the time when the release was killed.
struct Replay {
    app: App,
    admin: Admin,
    cluster: Cluster,
    clock: ManualClock,
    messages: Vec<Message>,
    _dir: TempDir,
}

impl Replay {
    async fn start(samples: &Samples, setup: Setup, archive: Option<PathBuf>) -> Self {
        println!("{}", samples.path(&setup.file("*")).display());
        let manifest = samples.read(&setup.file("manifest.json"));
        let manifest: Manifest = serde_json::from_str(&manifest).unwrap();
        let clock = ManualClock::new(manifest.killed_ms);
        let cluster = Cluster::start(setup != Setup::NoAcl, clock.clone()).await;
        cluster.state().half_messages = manifest.halves;
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        if let Some(archive) = archive {
            let mut tar = Command::new("tar");
            assert!(tar.arg("-xzf").arg(archive).current_dir(&dir).status().unwrap().success());
            let format = fs::read_to_string(data.join("FORMAT")).unwrap();
            assert_eq!(
                serde_json::from_str::<serde_json::Value>(&format).unwrap()["format"],
                samples.format
            );
            replace_broker_address(&data, &manifest.broker_address, &cluster.broker.address());
        }
        let mut settings = Settings::new(&cluster.name_server.address()).unwrap();
        // No other test uses this address, so the recorded broker port is free.
        settings.config.listen = ([127, 31, 9, 3], 0).into();
        settings.config.advertise = settings.config.listen.ip().to_string();
        settings.config.admin.set_port(0);
        settings.config.broker_ports = BrokerPorts::Any;
        settings.config.data_dir = data;
        settings.config.min_free = 0;
        if setup == Setup::ProxyAccount {
            settings.acl.own = Some((PROXY.0.to_owned(), write_acl_files(dir.path())));
            settings.acl.rules = Some(dir.path().to_owned());
        }
        let app_clock = Arc::new(ReplayClock(clock.clone(), SystemClock::new()));
        let mut app = App::start(settings, app_clock).await.unwrap();
        with_timeout("recovery", app.ready()).await.unwrap();
        let admin = Admin::at(&app.admin);
        admin.ok("GET /ready").await;
        Self { app, admin, cluster, clock, messages: manifest.messages, _dir: dir }
    }

    async fn assert_found_once(&self, path: &str, message: &Message) {
        let found = self.admin.ok(&format!("GET /api/v1/timers{path}")).await.json();
        let [one] = &found["messages"].as_array().unwrap()[..] else { panic!("{path}: {found}") };
        assert_eq!(one["state"], message.state, "{found}");
        assert_eq!(one["dueMs"], message.due_ms, "{found}");
    }

    fn import(&self, file: &Path) {
        let mut command = Command::new(crate::BINARY);
        command.args(["import", "--admin", &self.app.admin.to_string()]).arg(file);
        // An import is safe to repeat, and may time out on a loaded machine.
        let imports = |_| {
            let output = command.output().unwrap();
            println!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success()
        };
        assert!((0..5).any(imports), "cannot import {}", file.display());
    }

    /// Commits each transaction again, directly and after a check-back.
    async fn assert_commits_are_recognized(&self) {
        let mut producer = self.cluster.producer(&self.app.namesrv.to_string()).await;
        for message in &self.messages {
            let Some(half) = message.half else { continue };
            let copy = self.cluster.state().check_back(half);
            for (half, is_check_back) in [(half, false), (copy, true)] {
                producer.commit(half, &message.name, is_check_back).await;
                let mut ends = std::mem::take(&mut self.cluster.state().transaction_ends);
                ends.dedup();
                let case = format!("{}, check-back: {is_check_back}", message.name);
                assert_eq!(ends, ["12"], "the half message must be rolled back: {case}");
                self.assert_found_once(&format!("/{}", message.name), message).await;
            }
        }
    }

    async fn assert_delivery(mut self) {
        self.messages.retain(|message| message.state == "pending");
        self.messages.sort_by_key(|message| message.due_ms);
        let mut remaining = self.messages.len();
        for due in self.messages.chunk_by(|a, b| a.due_ms == b.due_ms) {
            self.clock.set_wall(due[0].due_ms - 1);
            self.wait_for_pending(remaining).await;
            self.clock.set_wall(due[0].due_ms);
            remaining -= due.len();
            self.wait_for_pending(remaining).await;
        }
        assert_eq!(self.app.metrics.store_damaged.get(), 0);
        with_timeout("shutdown", self.app.stop()).await;
        let stored = self.cluster.state().stored.clone();
        let names: Vec<_> = stored.iter().map(|stored| &stored.properties["UNIQ_KEY"]).collect();
        assert_eq!(names, self.messages.iter().map(|message| &message.name).collect::<Vec<_>>());
        stored.iter().zip(&self.messages).for_each(|(stored, sent)| assert_intact(stored, sent));
        for send in self.cluster.broker.requests() {
            // A broker would apply this level again. Inside a batch entry it has no effect.
            assert!(!send.ext("i").contains("DELAY\u{1}"), "{send:?}");
            let mut fields = send.request.header.ext.iter();
            assert!(!fields.any(|(name, _)| name.starts_with(b"timerProxy")), "{send:?}");
        }
    }

    async fn wait_for_pending(&self, count: usize) {
        self.admin.wait_for("GET /api/v1/status", &format!(r#""pending":{count},"#)).await;
    }
}

fn assert_intact(stored: &StoredMessage, sent: &Message) {
    assert_eq!(stored.at_ms, sent.due_ms, "{stored:?}");
    assert_eq!((&*stored.topic, stored.queue, stored.flag), (TOPIC, QUEUE, FLAG), "{stored:?}");
    assert_eq!(stored.body, body_of(&sent.name));
    let property = |name: &str| stored.properties.get(name).map(String::as_str);
    assert_eq!(
        ["KEYS", "TAGS", "shop", "TRAN_MSG"].map(property),
        [Some(&*format!("key-{}", sent.name)), Some("close"), Some("café"), None],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_data_directories_open_and_deliver() {
    for samples in Samples::all() {
        for setup in Setup::ALL {
            let archive = samples.path(&setup.file("data.tar.gz"));
            let replay = Replay::start(&samples, setup, Some(archive)).await;
            for message in &replay.messages {
                let Message { id, name, .. } = message;
                for path in [format!("/{id}"), format!("/{name}"), format!("?key=key-{name}")] {
                    replay.assert_found_once(&path, message).await;
                }
            }
            replay.admin.wait_for("GET /api/v1/topics", "stock-taking").await;
            replay.admin.wait_for("GET /api/v1/changes", "/api/v1/pauses").await;
            // It has all of these already, so they must not be delivered twice.
            replay.import(&samples.path(&setup.file("imported.jsonl")));
            replay.import(&samples.path(&setup.file("export.jsonl")));
            replay.assert_commits_are_recognized().await;
            replay.assert_delivery().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_export_files_import_once_and_deliver() {
    for samples in Samples::all() {
        for setup in Setup::ALL {
            let mut replay = Replay::start(&samples, setup, None).await;
            replay.messages.retain(|message| message.state == "pending");
            for _ in 0..2 {
                replay.import(&samples.path(&setup.file("export.jsonl")));
            }
            for message in &replay.messages {
                replay.assert_found_once(&format!("/{}", message.name), message).await;
            }
            replay.assert_commits_are_recognized().await;
            replay.assert_delivery().await;
        }
    }
}
