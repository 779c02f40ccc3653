//! A proxy process with its own directory, whose file operations can fail.

use tokio::task::spawn_blocking;

use super::injector::{Fault, Injector};
use crate::compat::http::Admin;
use crate::e2e::harness::until;
use crate::model_cluster::{QUEUE, TOPIC};
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::command::binary_under_test;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};

const SEGMENT_BYTES: u64 = 32 << 10;

pub(super) struct Node {
    process: Option<ProxyProcess>,
    pub(super) settings: Settings,
    pub(super) injector: Injector,
}

impl Node {
    /// Does not start the process.
    pub(super) fn new(cluster: &Model, selected: &str, fault: Fault) -> Self {
        let binary = binary_under_test(crate::BINARY);
        let mut settings = Settings::temporary(binary, cluster.namesrv_address());
        let id = rand::random::<u32>();
        let first = u64::from(id) << 10;
        let format =
            format!(r#"{{"format":2,"store":"{id:016x}","segment_bytes":{SEGMENT_BYTES},"#,)
                + &format!(r#""first_segment":{first}}}"#);
        std::fs::create_dir(&settings.data_dir).unwrap();
        std::fs::write(settings.data_dir.join("FORMAT"), format).unwrap();
        let injector = Injector::install(&mut settings, selected, fault);
        Self { process: None, settings, injector }
    }

    /// Kills the previous process. Returns the log if the new one exits.
    async fn try_start(&mut self) -> Result<(), String> {
        self.process = None;
        let settings = self.settings.clone();
        let started = spawn_blocking(|| ProxyProcess::try_start(settings)).await.unwrap();
        self.process = Some(started?);
        Ok(())
    }

    /// Kills the previous process.
    pub(super) async fn start(&mut self) {
        self.try_start().await.unwrap();
        self.process.as_ref().unwrap().admin_server().settle().await;
    }

    /// A read error fails a start. Then the fault ends, and the next start must succeed.
    pub(super) async fn start_with_fault(&mut self) {
        self.injector.begin();
        if let Err(log) = self.try_start().await {
            assert!(log.lines().last().unwrap().contains("os error"), "{log}");
            self.injector.end();
            self.start().await;
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.process.as_ref().unwrap().admin
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::at(&self.address())
    }

    pub(super) async fn producer(&self) -> Producer {
        Producer::connect(&self.process.as_ref().unwrap().namesrv).await
    }

    /// Holds messages with these unique keys for a day.
    pub(super) async fn hold(&self, names: &[&str]) {
        let mut producer = self.producer().await;
        for name in names {
            let properties = format!("UNIQ_KEY\u{1}{name}\u{2}TIMER_DELAY_SEC\u{1}86400\u{2}");
            producer.call(send_v2(TOPIC, QUEUE, &properties, "body")).await;
        }
    }

    pub(super) async fn expect_state(&self, name: &str, state: &str) {
        let request = format!("GET /api/v1/timers/{name}");
        self.admin().wait_for(&request, &format!(r#""state":"{state}""#)).await;
    }

    pub(super) async fn expect_pending(&self, count: usize) {
        self.admin().wait_for("GET /metrics", &format!("store_pending {count}\n")).await;
    }

    pub(super) fn file_has(&self, name: &str, text: &str) -> bool {
        std::fs::read_to_string(self.settings.data_dir.join(name)).is_ok_and(|it| it.contains(text))
    }

    /// For a file that is saved in the background: lets the fault affect its save, and expects the
    /// save to be repeated.
    pub(super) async fn outlast_fault(&self, name: &str, text: &str) {
        let version = format!("{name}.version");
        let is_saved = || self.file_has(name, text);
        self.injector.end_after_failure(|| is_saved() && self.file_has(&version, "")).await;
        until("the save", is_saved).await;
    }
}
