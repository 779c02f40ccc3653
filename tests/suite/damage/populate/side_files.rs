//! The files that need particular events or settings of the cluster.

use std::fs;

use super::{DAY, Populated, State, create_store, message, now_ms};
use crate::damage::faults::{copy_dir, files_in};
use crate::damage::run::Run;
use crate::e2e::harness::until;
use crate::model_cluster::{CLUSTER, QUEUE, TOPIC};
use crate::support::client::send_v2;
use crate::support::model::Fault;
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::route::Routes;
use crate::support::wire::request::VIEW;
use crate::support::wire::response::BUSY;

impl Populated {
    pub(super) async fn write_side_files(&mut self, round: &'static str) {
        let name_server = self.name_server_with_special_topics(round).await;
        self.address_server.list(&name_server.address());
        let version = if round == "first" { 1 } else { 2 };
        self.cluster.report_levels(version, "7s");
        let run = Run::start_with(&self.address_server.url, self.dir.path(), &[]).await.unwrap();
        run.admin.wait_for("GET /api/v1/config", r#""broker-a":"7s""#).await;
        self.cluster.report_levels(version, "1s");
        self.until_saved("broker-levels.json", &format!(r#"counter\":{version}"#)).await;
        self.until_saved("order-topics.json", round).await;

        let name = format!("range-{round}");
        let send = message(&format!("New-{round}"), &name, now_ms() + 30 * DAY, 10);
        run.producer().await.call(send).await;
        self.until_saved("new-topics.json", round).await;
        let cancel = format!("DELETE /api/v1/timers?topic=New-{round}&to=40d");
        let preview = run.admin.wait_for(&cancel, "confirm").await.json();
        run.admin.ok(&format!("{cancel}&confirm={}", preview["confirm"].as_str().unwrap())).await;
        self.messages.insert(name, State::Completed("cancelled".to_owned()));
        if round == "first" {
            let due_ms = self.leave_commit_open(&run, "committed-first").await;
            self.messages.insert("committed-first".to_owned(), State::Pending { due_ms });
        }
        run.stop().await;
        self.cluster.heal();
        self.address_server.list(&self.cluster.namesrv_address());
    }

    /// It lists an ordered topic, and cannot tell whether a new one exists.
    async fn name_server_with_special_topics(&self, round: &'static str) -> ScriptedPeer {
        let routes = Routes::single(&self.cluster.address().to_string()).in_cluster(CLUSTER);
        ScriptedPeer::start(move |seen| {
            Act::Reply(match seen.code() {
                105 if seen.ext("topic").starts_with("New-") => Reply::code(1),
                105 => Reply::body(routes.route_body()),
                106 => Reply::body(routes.cluster_body()),
                219 => Reply::body(format!(r#"{{"table":{{"Ledger-{round}":"broker-a:4"}}}}"#)),
                _ => Reply::code(0),
            })
        })
        .await
    }

    async fn until_saved(&self, file: &str, text: &str) {
        let path = self.latest().join(file);
        until(file, || fs::read_to_string(&path).is_ok_and(|it| it.contains(text))).await;
    }

    /// Returns the message's due time.
    pub(super) async fn leave_commit_open(&mut self, run: &Run, name: &str) -> i64 {
        let due_ms = now_ms() + 30 * DAY;
        let properties = format!(
            "UNIQ_KEY\u{1}{name}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}\
             TRAN_MSG\u{1}true\u{2}PGROUP\u{1}group\u{2}"
        );
        let mut producer = run.producer().await;
        producer.call(send_v2(TOPIC, QUEUE, &properties, "body")).await;
        self.cluster.inject(&[VIEW], Fault::Reject(BUSY));
        producer.leave_commit_open(self.cluster.half_messages().last().unwrap()).await;
        self.until_saved("open-commits.json", "broker-a").await;
        self.commit_due_ms = Some(due_ms);
        due_ms
    }

    /// These take an earlier release, a day or an operator's action, so the test writes them.
    pub(super) fn write_rare_files(&self) {
        let data = self.latest();
        // The same function writes the files of these directories.
        copy_dir(&data.join("cancelled"), &data.join("undecided-commits"));
        copy_dir(&data.join("cancelled"), &data.join("expired"));
        fs::write(data.join("keys.foreign-1"), "not a database").unwrap();
        fs::write(data.join("parked.json"), r#"{"format": 1, "lanes": {}}"#).unwrap();
        fs::write(data.join("other-proxies.json"), r#"{"format": 1, "proxies": []}"#).unwrap();
        // It is about no position of this log.
        fs::write(data.join("timerlog/accept-damage-1"), "").unwrap();
        // Its range of due times is empty.
        fs::write(data.join("far/lost.1.1"), "").unwrap();
        let mut tombstones = 7_u64.to_le_bytes().to_vec();
        tombstones.extend(crc32fast::hash(&tombstones).to_le_bytes());
        fs::write(data.join("far/9000000000000.tombstones"), tombstones).unwrap();
    }

    /// Leaves a standby's copies, as a crash does, and a file of messages that are set aside.
    pub(super) async fn write_journal_side_files(&self) {
        let other_dir = tempfile::tempdir().unwrap();
        create_store(other_dir.path(), 0x2345_6789);
        let other = Run::start(&self.cluster, other_dir.path(), &["--journal", "--name=b"]).await;
        let other = other.unwrap();
        other.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
        let run = self.start(&[self.flags, &["--standby-for=b"]].concat()).await;
        run.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
        let copies = self.latest().join("journal/copies");
        run.admin.wait_for("GET /api/v1/journal", r#""role":"standby""#).await;
        until("the copies", || files_in(&copies).iter().any(|it| it.ends_with("CURRENT"))).await;
        run.process.signal(rustix::process::Signal::STOP);
        let saved = other_dir.path().join("copies");
        copy_dir(&copies, &saved);
        run.process.signal(rustix::process::Signal::CONT);
        let export = run.admin.ok("GET /api/v1/export").await.body;
        run.stop().await;
        other.stop().await;
        copy_dir(&saved, &copies);
        let set_aside = self.latest().join("journal/set-aside");
        fs::create_dir(&set_aside).unwrap();
        fs::write(set_aside.join("a.jsonl"), export.lines().next().unwrap()).unwrap();
    }
}
