//! Has the proxy write a data directory, and keeps an older copy of it.

mod side_files;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;

use super::faults::copy_dir;
use super::other_binary;
use super::run::Run;
use crate::e2e::address_server::AddressServer;
use crate::e2e::harness::{Proxy, TestClock, until};
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::model::{JOURNAL_PREFIX, Model};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;
/// Still before the near boundary, which is at least five minutes ahead.
const NEAR: i64 = 5 * MINUTE - 1_000;
const SEGMENT_BYTES: usize = 32 << 10;
/// The message of a commit that stays open until the broker shows its half messages.
pub(super) const OPEN_COMMIT: &str = "committed-last";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Pending {
        due_ms: EpochMs,
    },
    /// With the state that a lookup shows.
    Completed(String),
    Unknown,
    Undecided,
}

pub(super) struct Populated {
    pub(super) cluster: Model,
    pub(super) address_server: AddressServer,
    pub(super) messages: BTreeMap<String, State>,
    /// The due time of [`OPEN_COMMIT`].
    pub(super) commit_due_ms: Option<EpochMs>,
    /// The end offset of each journal topic when the directory was complete.
    journal_ends: BTreeMap<String, usize>,
    pub(super) flags: &'static [&'static str],
    pub(super) dir: Arc<TempDir>,
}

pub(super) fn now_ms() -> EpochMs {
    SystemClock::new().wall_ms()
}

pub(super) fn message(topic: &str, name: &str, due_ms: EpochMs, bytes: usize) -> Command {
    let properties = format!(
        "UNIQ_KEY\u{1}{name}\u{2}KEYS\u{1}key-{name}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}"
    );
    send_v2(topic, QUEUE, &properties, vec![b'x'; bytes])
}

/// Small segments make the log short to copy and to read.
pub(super) fn create_store(dir: &Path, id: u64) {
    let format = format!(
        r#"{{"format":2,"store":"{id:016x}","segment_bytes":{SEGMENT_BYTES},"first_segment":{}}}"#,
        id << 10
    );
    fs::create_dir(dir.join("data")).unwrap();
    fs::write(dir.join("data/FORMAT"), format).unwrap();
}

impl Populated {
    pub(super) fn latest(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(super) fn older(&self) -> PathBuf {
        self.dir.path().join("older")
    }

    pub(super) async fn empty(flags: &'static [&'static str]) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        create_store(dir.path(), 0x1234_5678);
        let cluster = model_cluster::start();
        let address_server = AddressServer::start(&cluster.namesrv_address()).await;
        Self {
            cluster,
            address_server,
            messages: BTreeMap::new(),
            commit_due_ms: None,
            journal_ends: BTreeMap::new(),
            flags,
            dir,
        }
    }

    pub(super) async fn with_journal() -> Self {
        let mut this = Self::empty(&["--journal", "--name=a", "--journal-lease=1s"]).await;
        for name in ["first", "second"] {
            let run = this.start(this.flags).await;
            run.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
            this.hold(&run, name, DAY).await;
            this.hold(&run, &format!("cancelled-{name}"), DAY).await;
            this.cancel(&run, &format!("cancelled-{name}")).await;
            run.stop().await;
            if name == "first" {
                copy_dir(&this.latest(), &this.older());
            }
        }
        this.write_journal_side_files().await;
        for topic in this.journal_topics() {
            let end = this.cluster.end_offset(&topic);
            this.journal_ends.insert(topic, end);
        }
        this
    }

    pub(super) async fn with_everything() -> Self {
        let mut this = Self::empty(&[]).await;
        let peer_dir = tempfile::tempdir().unwrap();
        create_store(peer_dir.path(), 0x2345_6789);
        let peer = Run::start(&this.cluster, peer_dir.path(), &[]).await.unwrap();
        this.transfer_message(&peer).await;
        if other_binary().is_none() {
            this.hold_in_the_past().await;
        }
        peer.stop().await;
        for round in ["first", "second"] {
            let peer = Run::start(&this.cluster, peer_dir.path(), &[]).await.unwrap();
            this.write_far_levels(round, &peer).await;
            peer.stop().await;
            if other_binary().is_none() {
                this.write_side_files(round).await;
            }
            if round == "first" {
                copy_dir(&this.latest(), &this.older());
            }
        }
        this.write_log().await;
        if other_binary().is_none() {
            this.write_rare_files();
        }
        this
    }

    /// Removes the entries that a copy of the directory has written.
    pub(super) fn restore_journals(&self) {
        for topic in self.journal_topics() {
            self.cluster.truncate(&topic, self.journal_ends.get(&topic).copied().unwrap_or(0));
        }
    }

    fn journal_topics(&self) -> Vec<String> {
        self.cluster.topics().into_iter().filter(|it| it.starts_with(JOURNAL_PREFIX)).collect()
    }

    pub(super) async fn start(&self, flags: &[&str]) -> Run {
        Run::start(&self.cluster, self.dir.path(), flags).await.unwrap()
    }

    /// A restart copies far messages and completions to their files.
    async fn checkpoint(&self, run: Run) -> Run {
        run.stop().await;
        let run = self.start(&[]).await;
        run.metric("store_checkpoints", 2).await;
        run
    }

    /// Messages that were far then, and are near now, are in a sealed slot file.
    async fn hold_in_the_past(&mut self) {
        let clock = TestClock::new();
        clock.set(now_ms() - 2 * HOUR);
        let due_ms = now_ms() + NEAR;
        for names in [&["sealed", "sealed-first", "sealed-second"][..], &[]] {
            let namesrv = vec![self.cluster.namesrv_address()];
            let mut proxy = Proxy::start_in(Arc::clone(&self.dir), namesrv, clock.clone()).await;
            proxy.ready().await;
            let mut producer = Producer::connect(&proxy.app.namesrv.to_string()).await;
            for name in names {
                producer.call(message("Paused", name, due_ms, 10)).await;
                self.messages.insert(name.to_string(), State::Pending { due_ms });
            }
            drop(producer);
            until("a cycle", || proxy.metrics.store_checkpoints.get() >= 2).await;
            proxy.stop().await;
        }
    }

    /// Nothing is near, so the segments are deleted.
    async fn write_far_levels(&mut self, round: &str, peer: &Run) {
        let run = self.start(&[&format!("--peers={}", peer.process.admin)]).await;
        run.admin.wait_for("GET /api/v1/peers", &peer.process.admin).await;
        // The first round leaves a commit open, which is retried a second after the start.
        run.admin.wait_for("GET /metrics", "transactions_open_commits 0\n").await;
        let topic = if round == "first" { "Paused" } else { "Other" };
        let pause = format!(r#"{{"for": "2h", "reason": "{round}-pause"}}"#);
        run.admin.ok(&format!("PUT /api/v1/pauses?topic={topic} {pause}")).await;
        for name in ["far", "far-cancelled", "far-rescheduled", "far-cancelled-late"] {
            self.hold(&run, &format!("{name}-{round}"), 30 * DAY).await;
        }
        let mut producer = run.producer().await;
        for index in 0..6 {
            let name = format!("filler-{round}-{index}");
            producer.call(message(TOPIC, &name, now_ms() + 30 * DAY, SEGMENT_BYTES / 3)).await;
        }
        drop(producer);
        let run = self.checkpoint(run).await;
        self.cancel(&run, &format!("far-cancelled-{round}")).await;
        self.reschedule(&run, &format!("far-rescheduled-{round}"), 60 * DAY).await;
        if other_binary().is_none() {
            self.cancel(&run, &format!("sealed-{round}")).await;
        }
        self.receive_message(&run, round, peer).await;
        let run = self.checkpoint(run).await;
        self.checkpoint(run).await.stop().await;
    }

    /// Leaves a receipt.
    async fn receive_message(&mut self, run: &Run, round: &str, peer: &Run) {
        let name = format!("received-{round}");
        let due_ms = now_ms() + 90 * DAY;
        peer.producer().await.call(message(TOPIC, &name, due_ms, 10)).await;
        peer.admin.ok(&format!("POST /api/v1/evacuate?to={}", run.process.admin)).await;
        self.messages.insert(name, State::Pending { due_ms });
    }

    /// Leaves the sequence number of a handoff. The message returns with the next one.
    async fn transfer_message(&mut self, peer: &Run) {
        let run = self.start(&[]).await;
        let due_ms = now_ms() + 90 * DAY;
        run.producer().await.call(message(TOPIC, "sent", due_ms, 10)).await;
        run.admin.ok(&format!("POST /api/v1/evacuate?to={}", peer.process.admin)).await;
        run.stop().await;
        self.messages.insert("sent".to_owned(), State::Pending { due_ms });
    }

    /// Leaves a sealed and an open segment, with changes before and after the last checkpoint.
    async fn write_log(&mut self) {
        let mut run = self.start(&[]).await;
        for round in ["first", "second"] {
            for name in ["near", "near-cancelled", "near-rescheduled"] {
                self.hold(&run, &format!("{name}-{round}"), NEAR).await;
            }
        }
        let mut producer = run.producer().await;
        for index in 0..3 {
            let name = format!("filler-{index}");
            producer.call(message("Paused", &name, now_ms() + NEAR, SEGMENT_BYTES / 3)).await;
        }
        drop(producer);
        for round in ["first", "second"] {
            if round == "second" {
                run = self.checkpoint(run).await;
            }
            self.hold(&run, &format!("uncopied-{round}"), 30 * DAY).await;
            self.cancel(&run, &format!("uncopied-{round}")).await;
            self.cancel(&run, &format!("far-cancelled-late-{round}")).await;
            self.reschedule(&run, &format!("near-rescheduled-{round}"), DAY).await;
            self.cancel(&run, &format!("near-cancelled-{round}")).await;
        }
        if other_binary().is_none() {
            self.leave_commit_open(&run, OPEN_COMMIT).await;
        }
        run.stop().await;
    }

    /// The topic is paused, so that a slow run changes nothing.
    async fn hold(&mut self, run: &Run, name: &str, delay_ms: i64) {
        let due_ms = now_ms() + delay_ms;
        run.producer().await.call(message("Paused", name, due_ms, 10)).await;
        self.messages.insert(name.to_owned(), State::Pending { due_ms });
    }

    async fn cancel(&mut self, run: &Run, name: &str) {
        run.admin.ok(&format!("DELETE /api/v1/timers/{name}")).await;
        self.messages.insert(name.to_owned(), State::Completed("cancelled".to_owned()));
    }

    async fn reschedule(&mut self, run: &Run, name: &str, delay_ms: i64) {
        let due_ms = now_ms() + delay_ms;
        run.admin.ok(&format!(r#"PATCH /api/v1/timers/{name} {{"due": "{due_ms}"}}"#)).await;
        self.messages.insert(name.to_owned(), State::Pending { due_ms });
    }
}
