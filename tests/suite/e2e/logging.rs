//! The log of a real process whose stdout and stderr are one pipe, as after `2>&1`.

use std::io::{PipeReader, PipeWriter, Read, Write};
use std::process::{Child, ExitStatus};

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::harness::{hold_all, until};
use crate::support::client::{RawClient, send_v2};
use crate::support::http::request;
use crate::support::model::{Config, Model};
use crate::support::process::Settings;
use crate::support::settle::AdminServer;
use crate::support::{bytes, with_timeout};

struct PipedProxy {
    child: Child,
    output: PipeReader,
    settings: Settings,
}

impl PipedProxy {
    fn spawn(mut settings: Settings, (output, input): (PipeReader, PipeWriter)) -> Self {
        settings.reserve_ports();
        let mut command = settings.command();
        let child = command.stdout(input.try_clone().unwrap()).stderr(input).spawn().unwrap();
        Self { child, output, settings }
    }

    /// Waits until the proxy is ready, without reading its output.
    async fn connect(&self) -> RawClient {
        let Settings { admin, listen, .. } = &self.settings;
        drop(RawClient::connect_when_open(admin.parse().unwrap()).await);
        let is_ready = async || request(admin, "GET", "/ready", &[], "").await.status == 200;
        with_timeout("readiness", async { while !is_ready().await {} }).await;
        AdminServer { address: admin.clone(), token: None }.settle().await;
        let mut namesrv = RawClient::connect(listen).await;
        let response = namesrv.call(Command::request(106, &[], bytes("")), 1).await;
        let (_, address) = broker_addresses(&response.body).unwrap().into_iter().next().unwrap();
        RawClient::connect(address).await
    }

    async fn dropped_lines(&self) -> u64 {
        let page = request(&self.settings.admin, "GET", "/metrics", &[], "").await.body;
        let name = "rocketmq_timer_proxy_log_dropped_lines_total ";
        page.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
    }

    async fn stop(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        until("the exit", || self.child.try_wait().unwrap().is_some()).await;
        self.child.wait().unwrap()
    }

    /// Returns when the process has ended.
    fn read_output(&mut self) -> String {
        let mut text = String::new();
        self.output.read_to_string(&mut text).unwrap();
        text
    }
}

impl Drop for PipedProxy {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

/// As a supervisor's pipe is after an earlier process has filled it.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (output, mut input) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&input, true).unwrap();
    while input.write(&[b'\n'; 4_096]).is_ok() {}
    rustix::io::ioctl_fionbio(&input, false).unwrap();
    (output, input)
}

fn json_lines(output: &str) -> Vec<Value> {
    let lines = output.lines().filter(|line| !line.starts_with("ready "));
    lines.map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_pipe_blocks_neither_relaying_nor_deliveries_nor_the_exit() {
    let broker = Model::start(Config::default());
    broker.add_topic("T");
    let mut settings = Settings::temporary(crate::BINARY, broker.namesrv_address());
    settings.env.push(("RUST_LOG", "info,rocketmq_timer_proxy::intercept=debug".into()));
    let mut proxy = PipedProxy::spawn(settings, full_pipe());
    let mut client = proxy.connect().await;

    // Each of these sends is logged.
    let logged = send_v2("T", 0, "DELAY\x0118\x02TIMER_DELAY_SEC\x017200\x02", "later");
    with_timeout("a dropped line", async {
        while proxy.dropped_lines().await == 0 {
            hold_all(&mut client, vec![logged.clone(); 500]).await;
        }
    })
    .await;

    assert_eq!(client.call(send_v2("T", 0, "", "relayed"), 1).await.header.code, 0);
    hold_all(&mut client, vec![send_v2("T", 0, "TIMER_DELAY_MS\x0150\x02", "held")]).await;
    until("the delivery", || broker.records("T").len() == 2).await;
    assert!(proxy.stop().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_json_log_has_the_last_lines_before_the_exit() {
    let broker = Model::start(Config::default());
    let settings = Settings::temporary(crate::BINARY, broker.namesrv_address());
    let settings = settings.flags(&["--log-format", "json"]);
    let mut proxy = PipedProxy::spawn(settings, std::io::pipe().unwrap());
    drop(proxy.connect().await);
    assert_eq!(proxy.dropped_lines().await, 0);
    assert!(proxy.stop().await.success());

    let lines = json_lines(&proxy.read_output());
    assert_eq!(lines[0]["fields"]["message"], "effective configuration");
    assert!(lines.iter().any(|line| line["fields"]["signal"] == "SIGTERM"), "{lines:?}");
}

#[test]
fn the_error_that_ends_the_proxy_is_the_last_line_at_any_log_level() {
    let broker = Model::start(Config::default());
    for format in ["text", "json"] {
        let settings = Settings::temporary(crate::BINARY, broker.namesrv_address());
        let mut settings = settings.flags(&["--log-format", format]);
        settings.listen = broker.namesrv_address();
        settings.upstream = broker.address().to_string();
        settings.env.push(("RUST_LOG", "off".into()));
        let mut proxy = PipedProxy::spawn(settings, std::io::pipe().unwrap());
        let output = proxy.read_output();
        assert_eq!(proxy.child.wait().unwrap().code(), Some(1), "{output}");
        let message = match format {
            "json" => json_lines(&output)[0]["fields"]["message"].as_str().unwrap().to_owned(),
            _ => output.strip_prefix("error: ").unwrap().to_owned(),
        };
        assert!(message.starts_with("cannot listen on"), "{output}");
    }
}
