//! Has a released binary write a data directory, as `kill -9` leaves it, and an export file.

use std::path::Path;
use std::process::Command;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use serde_json::{Value, json};

use super::{
    CHANGE_FIELDS, FLAG, HalfMessage, Manifest, Message, NEW_CLUSTER, Setup, body_of,
    write_acl_files,
};
use crate::compat::Samples;
use crate::compat::http::Admin;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::support::accounts::Account;
use crate::support::client::send_v2;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::releases;

/// Name, delay property and value. Absolute times are given in seconds from the start.
type Sample = (&'static str, &'static str, i64);

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;

/// Held before a restart, so that the far ones are in slot files and in the key index.
const EARLY: &[Sample] = &[
    ("delivered", "TIMER_DELAY_MS", 1),
    ("near-relative", "TIMER_DELAY_SEC", 90),
    ("near-cancelled", "TIMER_DELAY_SEC", 91),
    ("far-relative", "TIMER_DELAY_MS", 3_000_000),
    ("far-cancelled", "TIMER_DELAY_SEC", 3 * HOUR),
    ("same-time-1", "__STARTDELIVERTIME", 30 * HOUR),
    ("same-time-2", "__STARTDELIVERTIME", 30 * HOUR),
    ("binary", "TIMER_DELIVER_MS", 300 * DAY),
    ("rescheduled-sooner", "TIMER_DELIVER_MS", 20 * DAY),
    ("rescheduled-later", "TIMER_DELAY_SEC", 92),
    ("far-level", "DELAY", 18),
    ("transaction-far", "TIMER_DELAY_SEC", 4 * HOUR),
    ("transaction-checked-back", "TIMER_DELIVER_MS", 5 * HOUR),
    ("transaction-delivered", "TIMER_DELAY_SEC", 3),
    ("far-moved", "TIMER_DELAY_SEC", 8 * HOUR),
    ("named-replaced", "TIMER_DELAY_SEC", 9 * HOUR),
    ("client-cancelled", "TIMER_DELAY_SEC", 10 * HOUR),
];
/// Held by another proxy, exported there and imported here.
const IMPORTED: &[Sample] =
    &[("imported-relative", "TIMER_DELAY_SEC", 6 * HOUR), ("imported-level", "DELAY", 17)];
/// Held just before the kill, so that they are only in the timerlog.
const LATE: &[Sample] = &[
    ("far-in-log", "TIMER_DELAY_SEC", 7 * HOUR),
    ("near-level", "DELAY", 5),
    ("transaction-near", "TIMER_DELAY_SEC", 100),
    ("named-newest", "TIMER_DELAY_SEC", 11 * HOUR),
];
const CHANGES: [&str; 5] = [
    "DELETE /api/v1/timers/near-cancelled",
    "DELETE /api/v1/timers/far-cancelled",
    r#"PATCH /api/v1/timers/rescheduled-sooner {"due": "40m"}"#,
    r#"PATCH /api/v1/timers/rescheduled-later {"due": "2d"}"#,
    r#"PUT /api/v1/pauses?topic=Paused {"for": "2h", "reason": "stock-taking"}"#,
];

struct Recorder {
    setup: Setup,
    cluster: Model,
    start_ms: i64,
    /// Names, and the half messages of transactions.
    sent: Vec<(&'static str, Option<usize>)>,
}

impl Recorder {
    fn start_proxy(&self, binary: &Path, dir: &Path) -> ProxyProcess {
        let mut settings = Settings::new(binary, self.cluster.namesrv_address(), dir);
        if self.setup == Setup::ProxyAccount {
            settings.flags = vec![
                "--acl=file".to_owned(),
                format!("--acl-dir={}", dir.display()),
                format!("--access-key={}", Account::ShopProxy.key()),
                format!("--secret-key-file={}", write_acl_files(dir).display()),
            ];
        }
        ProxyProcess::start(settings)
    }

    async fn send(&mut self, proxy: &ProxyProcess, samples: &[Sample]) {
        Admin::at(&proxy.admin).ok("GET /ready").await;
        let mut producer = self.setup.producer(&proxy.namesrv).await;
        for &(name, property, value) in samples {
            let is_transaction = name.starts_with("transaction");
            let is_named = name.starts_with("named");
            let needs_account =
                is_transaction || is_named || name.starts_with("client") || property == "DELAY";
            if self.setup == Setup::SenderSigned && needs_account {
                continue;
            }
            let is_absolute = property.contains("DELIVER");
            let value = if is_absolute { self.start_ms + 1_000 * value } else { value };
            let mut properties = format!(
                "UNIQ_KEY\u{1}{name}\u{2}KEYS\u{1}key-{name}\u{2}TAGS\u{1}close\u{2}\
                 shop\u{1}café\u{2}WAIT\u{1}true\u{2}{property}\u{1}{value}\u{2}"
            );
            if is_transaction {
                properties.push_str("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}group\u{2}");
            }
            if is_named {
                properties.push_str("SCHEDULE_NAME\u{1}job\u{2}");
            }
            let mut send = send_v2(TOPIC, QUEUE, &properties, body_of(name));
            send.header.ext.set("h".into(), FLAG.to_string().into());
            producer.call(send).await;
            let mut half = None;
            if is_transaction {
                let mut record = self.cluster.half_messages().pop().unwrap();
                half = Some(record.queue_offset as usize);
                if name.ends_with("checked-back") {
                    record = self.cluster.check_back(&record);
                }
                producer.commit(&record).await;
            }
            self.sent.push((name, half));
        }
    }

    async fn manifest(&self, admin: &Admin) -> Manifest {
        let mut messages = Vec::new();
        for &(name, half) in &self.sent {
            let state = match name.rsplit('-').next() {
                Some("replaced") => "cancelled",
                Some(end @ ("delivered" | "cancelled" | "moved")) => end,
                _ => "pending",
            };
            let request = format!("GET /api/v1/timers/{name}");
            let found = admin.wait_for(&request, &format!(r#""state":"{state}""#)).await.json();
            let id = found["messages"][0]["id"].as_str().unwrap().to_owned();
            let due_ms = found["messages"][0]["dueMs"].as_i64().unwrap();
            let has_lost_flag = name.ends_with("checked-back");
            let mut changes = found["messages"][0].as_object().unwrap().clone();
            changes.retain(|field, value| CHANGE_FIELDS.contains(&&**field) && !value.is_null());
            assert_eq!(changes.contains_key("endedBy"), state == "cancelled", "{found}");
            assert_eq!(changes.contains_key("rescheduledBy"), name.starts_with("resch"), "{found}");
            messages.push(Message {
                name: name.to_owned(),
                id,
                state: state.to_owned(),
                due_ms,
                half,
                has_lost_flag,
                series: None,
                changes,
            });
        }
        Manifest {
            killed_ms: SystemClock::new().wall_ms(),
            broker_address: self.cluster.address().to_string(),
            halves: self.cluster.half_messages().iter().map(HalfMessage::of).collect(),
            messages,
            quota: None,
        }
    }
}

async fn record_setup(samples: &Samples, binary: &Path, setup: Setup) {
    let cluster = model_cluster::start_with(setup != Setup::NoAcl, SystemClock::new());
    let start_ms = SystemClock::new().wall_ms();
    let mut recorder = Recorder { setup, cluster, start_ms, sent: Vec::new() };
    let [dir, other_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let other = recorder.start_proxy(binary, other_dir.path());
    recorder.send(&other, IMPORTED).await;
    samples.write(&setup.file("imported.jsonl"), &run_command(&other, &["export"]));

    let mut proxy = recorder.start_proxy(binary, dir.path());
    let admin = Admin::at(&proxy.admin);
    recorder.send(&proxy, EARLY).await;
    run_command(&proxy, &["import", samples.path(&setup.file("imported.jsonl")).to_str().unwrap()]);
    // Far messages reach their slot files within 15 s, and the key index 3 s later.
    tokio::time::sleep(std::time::Duration::from_secs(25)).await;
    assert!(dir.path().join("data/far/0000000001.slot").exists());
    for request in CHANGES {
        admin.ok(request).await;
    }
    if setup != Setup::SenderSigned {
        let cancel = send_v2(TOPIC, QUEUE, "TIMER_DEL_UNIQKEY\u{1}client-cancelled", "body");
        setup.producer(&proxy.namesrv).await.call(cancel).await;
    }
    migrate(&admin, "far-moved").await;
    proxy.restart_gracefully();
    proxy.settle();
    recorder.send(&proxy, LATE).await;

    samples.write(&setup.file("export.jsonl"), &run_command(&proxy, &["export"]));
    let manifest = serde_json::to_string_pretty(&recorder.manifest(&admin).await).unwrap();
    samples.write(&setup.file("manifest.json"), &(manifest + "\n"));
    proxy.kill();
    archive(&dir.path().join("data"), &samples.path(&setup.file("data.tar.gz")));
}

/// Makes the requests of `migrate` for one message.
async fn migrate(admin: &Admin, name: &str) {
    let found = admin.ok(&format!("GET /api/v1/timers/{name}")).await.json();
    let [id, due_ms]: [&Value; 2] = ["id", "dueMs"].map(|field| &found["messages"][0][field]);
    let request = json!({"to": NEW_CLUSTER, "messages": [{"id": id, "dueMs": due_ms}]});
    let reserved = admin.ok(&format!("POST /api/v1/migration/reserve {request}")).await.json();
    let report = json!({"reservation": reserved["reservation"], "moved": [id], "kept": []});
    admin.ok(&format!("POST /api/v1/migration/complete {report}")).await;
}

/// Runs a command of the proxy's binary against it, and returns the output.
pub(super) fn run_command(proxy: &ProxyProcess, args: &[&str]) -> String {
    let mut command = Command::new(&proxy.settings.binary);
    let output = command.args(args).args(["--admin", &proxy.admin]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Segments are preallocated, so their zeros are turned into holes first.
pub(super) fn archive(data: &Path, archive: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let mut copy = Command::new("cp");
    copy.args(["-a", "--sparse=always"]).arg(data).arg(scratch.path());
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--sort=name", "--owner=0", "--group=0", "-czf"]);
    tar.arg(archive).arg("data").current_dir(&scratch);
    assert!(copy.status().unwrap().success() && tar.status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes into the source tree: see compat.rs"]
async fn record() {
    let (commit, binary) = (releases::last(), releases::last_binary());
    let samples = Samples::of(commit);
    for setup in Setup::ALL {
        record_setup(&samples, &binary, setup).await;
    }
}
