//! Calls every admin endpoint on proxies that have pending, overdue, parked, delivered and
//! cancelled messages. Step names are the keys of the recordings.

use std::path::Path;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;

use super::Checker;
use crate::compat::http::Admin;
use crate::model_cluster;
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::wire::response::OK;

const READS: &[(&str, &str)] = &[
    ("live", "GET /live"),
    ("ready", "GET /ready"),
    ("late", "GET /late?by=1h"),
    ("stats", "GET /api/v1/stats"),
    ("config", "GET /api/v1/config"),
    ("status", "GET /api/v1/status"),
    ("topics", "GET /api/v1/topics"),
    ("brokers", "GET /api/v1/brokers"),
    ("forecast", "GET /api/v1/forecast"),
    ("parked", "GET /api/v1/parked"),
    ("list a page", "GET /api/v1/timers?topic=Orders&limit=2"),
    ("list overdue", "GET /api/v1/timers?topic=Paused&state=overdue"),
    ("list delivered", "GET /api/v1/timers?state=delivered"),
    ("find by key", "GET /api/v1/timers?topic=Orders&key=key-A"),
    ("find with a text body", "GET /api/v1/timers/A?body=true"),
    ("find with a binary body", "GET /api/v1/timers/BINARY?body=true"),
    ("find delivered", "GET /api/v1/timers/DELIVERED"),
    ("find unknown", "GET /api/v1/timers/UNKNOWN"),
    ("observed while holding", "GET /api/v1/observed"),
    ("activity", "GET /api/v1/activity"),
    ("access", "GET /api/v1/access"),
    ("peers", "GET /api/v1/peers"),
    ("handoff", "GET /api/v1/handoff"),
    ("journal when disabled", "GET /api/v1/journal"),
    ("bad parameter", "GET /api/v1/timers?limit=x"),
    ("bad method", "PUT /api/v1/status"),
    ("bad path", "GET /api/v1/unknown"),
];

const WRITES: &[(&str, &str)] = &[
    ("reschedule", r#"PATCH /api/v1/timers/A {"due": "2h"}"#),
    ("reschedule by key", r#"PATCH /api/v1/timers?topic=Orders&key=key-B {"due": "2h"}"#),
    ("reschedule to a bad time", r#"PATCH /api/v1/timers/A {"due": "soon"}"#),
    ("cancel", "DELETE /api/v1/timers/A"),
    ("cancel delivered", "DELETE /api/v1/timers/DELIVERED"),
    ("cancel unknown", "DELETE /api/v1/timers/UNKNOWN"),
    ("cancel with a wrong count", "DELETE /api/v1/timers?topic=Orders&key=key-B&expect=9"),
    ("cancel by key", "DELETE /api/v1/timers?topic=Orders&key=key-B"),
    ("cancel many", "POST /api/v1/timers/cancel C\nDELIVERED\nUNKNOWN\n"),
    ("redirect", "PUT /api/v1/redirects?from=broker-b&to=broker-a"),
    ("remove redirect", "DELETE /api/v1/redirects?from=broker-b"),
    ("remove rate", "DELETE /api/v1/rates?topic=Paused"),
    ("resume", "DELETE /api/v1/pauses?topic=Paused"),
    ("cancel parked", "DELETE /api/v1/timers/PARKED"),
    ("redrive", "POST /api/v1/parked/redrive?topic=Rejected"),
    ("resolve no handoff", "POST /api/v1/handoff/resolve?owner=source"),
    ("remove an unknown peer", "DELETE /api/v1/peers?address=unknown"),
    ("retire when disabled", "POST /api/v1/journal/retire?name=a"),
];

pub(super) struct Proxy {
    pub(super) process: ProxyProcess,
    pub(super) admin: Admin,
    _dir: TempDir,
}

impl Proxy {
    pub(super) fn start(binary: &Path, cluster: &Model, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings =
            Settings::new(binary, cluster.namesrv_address(), dir.path()).flags(flags);
        // Keeps unrelated tests off the port of a killed peer.
        settings.admin = "127.31.9.2:0".to_owned();
        let process = ProxyProcess::start(settings);
        Self { admin: Admin::at(&process.admin), process, _dir: dir }
    }

    /// Sends once, and expects success.
    pub(super) async fn send(&self, request: Command) -> Command {
        let response = Producer::connect(&self.process.namesrv).await.call_once(request).await;
        assert_eq!(response.header.code, OK, "{response:?}");
        response
    }

    /// The proxy to query, followed by its peer if it has one.
    fn group(binary: &Path, cluster: &Model, has_peers: bool, flags: &[&str]) -> Vec<Self> {
        let last = Self::start(binary, cluster, flags);
        if !has_peers {
            return vec![last];
        }
        let flags = [flags, &["--peers", &last.process.admin]].concat();
        vec![Self::start(binary, cluster, &flags), last]
    }
}

pub(super) async fn run(binary: &Path, has_peers: bool, checker: &mut Checker) {
    let cluster = model_cluster::start();
    cluster.configure(|broker| broker.rejected_topic = Some("Rejected"));
    let mut proxies = Proxy::group(binary, &cluster, has_peers, &["--park-after", "1s"]);
    let admin = &Admin::at(&proxies[0].process.admin);
    populate(&proxies, checker).await;
    for (step, request) in READS {
        checker.read(step, admin, request).await;
    }
    for (step, request) in WRITES {
        checker.write(step, admin, request).await;
    }
    let bulk = "DELETE /api/v1/timers?topic=Bulk&to=3h";
    let preview = checker.read("cancel by filter, preview", admin, bulk).await.json();
    let confirmed = format!("{bulk}&confirm={}", preview["confirm"].as_str().unwrap());
    checker.write("cancel by filter", admin, &confirmed).await;
    checker.read("list cancelled", admin, "GET /api/v1/timers?state=cancelled").await;
    checker.read("changes", admin, "GET /api/v1/changes").await;
    check_series_and_quotas(&proxies[0], checker).await;
    if has_peers {
        proxies.truncate(1);
        admin.wait_for("GET /api/v1/status", r#""overdue":0,"#).await;
        checker.read("peer down, status", admin, "GET /api/v1/status").await;
        checker.read("peer down, find", admin, "GET /api/v1/timers/D").await;
        checker.read("peer down, find unknown", admin, "GET /api/v1/timers/UNKNOWN").await;
        let peers = checker.read("peer down, peers", admin, "GET /api/v1/peers").await.json();
        let address = peers["peers"][0]["address"].as_str().unwrap();
        let remove = format!("DELETE /api/v1/peers?address={address}");
        checker.check("peer down, remove", &remove, &admin.call(&remove).await);
    } else {
        checker.read("openapi", admin, "GET /api/v1/openapi.json").await;
        check_transfers(admin, &Proxy::start(binary, &cluster, &[]), checker).await;
        check_tokens(binary, &cluster, checker).await;
    }
    let observers = Proxy::group(binary, &cluster, has_peers, &["--mode", "observe"]);
    for proxy in &observers {
        proxy.send(message("Orders", "A", "60000")).await;
        proxy.send(message("Orders", "B", "soon")).await;
    }
    checker.read("observed", &observers[0].admin, "GET /api/v1/observed").await;
    checker.read("ready with warnings", &observers[0].admin, "GET /ready").await;
}

pub(super) fn message(topic: &str, name: &str, delay_ms: &str) -> Command {
    let properties = format!(
        "UNIQ_KEY\u{1}{name}\u{2}KEYS\u{1}key-{name}\u{2}TAGS\u{1}close\u{2}\
         TIMER_DELAY_MS\u{1}{delay_ms}\u{2}"
    );
    send_v2(topic, 0, &properties, if name == "BINARY" { &b"\xff\0"[..] } else { b"text" })
}

/// Gives every proxy the same messages, and waits until each is in its final state.
async fn populate(proxies: &[Proxy], checker: &mut Checker) {
    const HOUR: &str = "3600000";
    let admin = &proxies[0].admin;
    checker.read("status when empty", admin, "GET /api/v1/status").await;
    let pause = r#"PUT /api/v1/pauses?topic=Paused {"for": "2h", "reason": "test"}"#;
    checker.write("pause", admin, pause).await;
    checker.write("set rate", admin, r#"PUT /api/v1/rates?topic=Paused {"perSecond": 5}"#).await;
    let due = [("Orders", "DELIVERED"), ("Paused", "OVERDUE"), ("Rejected", "PARKED")];
    let mut last = None;
    for proxy in proxies {
        for (topic, name) in due {
            proxy.send(message(topic, name, "1")).await;
            // Without a later message, the topic's `nextDue` turns null at an unpredictable time.
            proxy.send(message(topic, "LATER", "7200000")).await;
        }
        for name in ["A", "B", "C", "D", "BINARY"] {
            last = Some(proxy.send(message("Orders", name, HOUR)).await);
        }
        proxy.send(message("Bulk", "BULK", HOUR)).await;
    }
    for proxy in proxies {
        let local = proxy.admin.with_header("x-timer-proxy-peer: 2");
        for (_, name) in due {
            let state = format!(r#""state":"{}""#, name.to_lowercase());
            local.wait_for(&format!("GET /api/v1/timers/{name}"), &state).await;
        }
    }
    for field in ["msgId", "recallHandle"] {
        let id = last.as_ref().and_then(|response| response.header.ext.get(field));
        let id = id.unwrap_or_else(|| panic!("no {field} in {last:?}"));
        let request = format!("GET /api/v1/timers/{}", String::from_utf8_lossy(id));
        checker.read(&format!("find by {field}"), admin, &request).await;
    }
}

/// The series has one run, and is cancelled at the end.
async fn check_series_and_quotas(proxy: &Proxy, checker: &mut Checker) {
    const LIST: &str = "GET /api/v1/timers?state=series";
    const PAUSE: &str = "/api/v1/series/pauses?topic=Orders&name=job";
    const NAMED: &str = "/api/v1/timers?topic=Orders&name=job";
    const QUOTA: &str = "/api/v1/quotas?topic=Orders";
    let admin = &proxy.admin;
    let start_ms = SystemClock::new().wall_ms() + 3_600_000;
    let properties = format!(
        "UNIQ_KEY\u{1}SERIES\u{2}SCHEDULE_NAME\u{1}job\u{2}SCHEDULE_MODE\u{1}repeat\u{2}\
         SCHEDULE_REPEAT\u{1}1d\u{2}__STARTDELIVERTIME\u{1}{start_ms}\u{2}"
    );
    proxy.send(send_v2("Orders", 0, &properties, "text")).await;
    checker.write("run a series", admin, &format!(r#"PATCH {NAMED} {{"due": "0s"}}"#)).await;
    admin.wait_for(LIST, r#""outcome":"delivered""#).await;
    checker.write("pause a series", admin, &format!(r#"PUT {PAUSE} {{"for": "2h"}}"#)).await;
    checker.read("list series", admin, LIST).await;
    checker.write("resume a series", admin, &format!("DELETE {PAUSE}")).await;
    checker.write("cancel a series", admin, &format!("DELETE {NAMED}")).await;
    checker.write("set quota", admin, &format!(r#"PUT {QUOTA} {{"maxPending": 100}}"#)).await;
    checker.write("remove quota", admin, &format!("DELETE {QUOTA}")).await;
}

async fn check_transfers(admin: &Admin, other: &Proxy, checker: &mut Checker) {
    let page = checker.read("export", admin, "GET /api/v1/export?topic=Orders&limit=1").await;
    let import = format!("POST /api/v1/import {}", page.body);
    checker.write("import", &other.admin, &import).await;
    checker.write("import again", &other.admin, &import).await;
    checker.write("import a bad line", &other.admin, "POST /api/v1/import {}\n").await;
    checker
        .write("evacuate", admin, &format!("POST /api/v1/evacuate?to={}", other.process.admin))
        .await;
}

async fn check_tokens(binary: &Path, cluster: &Model, checker: &mut Checker) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "viewer read 0123456789abcdef\n").unwrap();
    let flags = ["--admin-token-file", file.path().to_str().unwrap()];
    let proxy = Proxy::start(binary, cluster, &flags);
    checker.read("no token", &proxy.admin, "GET /api/v1/status").await;
    let viewer = proxy.admin.with_header("Authorization: Bearer 0123456789abcdef");
    checker.read("read-only token", &viewer, "DELETE /api/v1/timers/A").await;
}
