//! Exports, lists and evacuations of the binary: with damaged files, reschedules and large pages.

mod compaction;
mod damage;
mod page_size;
mod reschedules;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::Value;

use crate::e2e::harness::{hold_all, namesrv_for};
use crate::support::bytes;
use crate::support::client::{RawClient, send_v2};
use crate::support::command::{Output, binary_under_test};
use crate::support::http::{Request, Response};
use crate::support::peer::ScriptedPeer;
use crate::support::process::{ProxyProcess, Settings};

const MINUTE: i64 = 60_000;
const DAY: i64 = 24 * 60 * MINUTE;

/// A proxy process with its own cluster.
struct Node {
    process: ProxyProcess,
    /// Delays count from this time.
    start_ms: i64,
    _cluster: [ScriptedPeer; 2],
}

impl Node {
    async fn start() -> Self {
        let broker = ScriptedPeer::broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let settings = Settings::temporary(binary_under_test(crate::BINARY), namesrv.address());
        crate::support::data_dir::create_small(&settings.data_dir);
        let process = ProxyProcess::start(settings);
        let start_ms = SystemClock::new().wall_ms();
        Self { process, start_ms, _cluster: [broker, namesrv] }
    }

    /// Holds each body with its delay. The message at position N has the key `kN`.
    async fn hold(&self, messages: impl Iterator<Item = (i64, String)>) {
        let mut namesrv = RawClient::connect(&self.process.namesrv).await;
        let cluster = namesrv.call(Command::request(106, &[], bytes("")), 1).await;
        let (_, address) = broker_addresses(&cluster.body).unwrap().into_iter().next().unwrap();
        let sends = messages.enumerate().map(|(n, (delay_ms, body))| {
            let due_ms = self.start_ms + delay_ms;
            send_v2("Orders", 0, &format!("KEYS\u{1}k{n}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}"), body)
        });
        let mut client = RawClient::connect(address).await;
        for chunk in sends.collect::<Vec<_>>().chunks(200) {
            hold_all(&mut client, chunk.to_vec()).await;
        }
    }

    async fn http(&self, method: &str, path: &str, body: &str) -> Response {
        call_api(&self.process.admin, method, path, body).await
    }

    async fn change(&self, method: &str, n: usize, body: &str) {
        let response = self.http(method, &format!("timers?topic=Orders&key=k{n}"), body).await;
        assert_eq!(response.status, 200, "{response:?}");
    }

    fn run(&self, args: &[&str]) -> Output {
        self.process.run(args)
    }

    fn pending(&self) -> u64 {
        self.process.find_metric("store_pending").unwrap().cast_unsigned()
    }
}

async fn call_api(admin: &str, method: &str, path: &str, body: &str) -> Response {
    Request::api(method, path).body(body).send(admin).await.unwrap()
}

fn next_cursor(page: &Response) -> Option<String> {
    page.header("x-timer-proxy-next").map(String::from)
}

/// The body of each message of an export.
fn bodies(lines: &str) -> Vec<String> {
    let body = |line| Some(serde_json::from_str::<Value>(line).unwrap()["body"].as_str()?.into());
    lines.lines().filter_map(body).collect()
}

fn body(n: usize) -> String {
    format!("message-{n:03}")
}
