//! Runs the binary on a file system that another program fills, and without descriptors. Unlike
//! injected faults, these reach RocksDB too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tempfile::TempDir;

use crate::harness::{broker_endpoint, get, name_server, poll_until, settings};
use crate::support::client::{RawClient, send_v2};
use crate::support::command::binary_under_test;
use crate::support::http::{Request, Response};
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;
use crate::support::tmpfs::Tmpfs;

const DAY_MS: u32 = 86_400_000;
/// Enough that the key index writes them as one file.
const FAR_MESSAGES: i32 = 5_000;
const PIPELINED_SENDS: usize = 500;

/// The fields drop in this order.
struct Host {
    proxy: ProxyProcess,
    client: RawClient,
    broker: ScriptedPeer,
    _name_server: ScriptedPeer,
    _volume: Tmpfs,
    dir: TempDir,
}

impl Host {
    async fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("volume/data");
        std::fs::create_dir(dir.path().join("volume")).unwrap();
        let volume = Tmpfs::mount(&dir.path().join("volume"), 64);
        std::fs::create_dir(&data).unwrap();
        let format = r#"{"format":2,"store":"0000000000000005","segment_bytes":262144}"#;
        std::fs::write(data.join("FORMAT"), format).unwrap();
        let broker = ScriptedPeer::broker().await;
        let name_server = name_server(&broker.address()).await;
        let mut settings = settings(name_server.address(), dir.path()).flags(flags);
        settings.data_dir = data;
        settings.binary = binary_under_test(crate::BINARY);
        let proxy = ProxyProcess::start(settings);
        let client = RawClient::connect(broker_endpoint(&proxy.namesrv).await).await;
        Self { proxy, client, broker, _name_server: name_server, _volume: volume, dir }
    }

    /// Sends numbered messages, and returns the numbers of those that are accepted.
    async fn send(&mut self, numbers: std::ops::Range<i32>, delay_ms: u32) -> Vec<i32> {
        let mut accepted = Vec::new();
        for chunk in Vec::from_iter(numbers).chunks(PIPELINED_SENDS) {
            for &number in chunk {
                let properties = format!(
                    "TIMER_DELAY_MS\u{1}{delay_ms}\u{2}UNIQ_KEY\u{1}U{number}\u{2}KEYS\u{1}k{number}"
                );
                self.client
                    .send(send_v2("Orders", 0, &properties, number.to_string()), number)
                    .await;
            }
            for &number in chunk {
                let header = self.client.response(number).await.header;
                assert!(matches!(header.code, 0 | 2), "{header:?}");
                accepted.extend((header.code == 0).then_some(number));
            }
        }
        accepted
    }

    async fn assert_relays(&mut self) {
        let response = self.client.call(send_v2("Orders", 0, "", "relayed"), -1).await;
        assert_eq!(response.header.code, 0, "{response:?}");
    }

    /// Repeats a change by key until it has the expected outcome.
    async fn change(&self, method: &str, number: i32, body: &str, expected: &str) {
        let path = format!("timers?topic=Orders&key=k{number}");
        let is_expected =
            |it: &Response| it.status == 200 && it.json()["messages"][0]["outcome"] == expected;
        Request::api(method, &path).body(body).poll(&self.proxy.admin, is_expected).await;
    }

    fn metric(&self, name: &str) -> i64 {
        self.proxy.find_metric(name).expect(name)
    }

    fn delivered(&self) -> Vec<i32> {
        let bodies = self.broker.requests().into_iter().flat_map(|request| request.bodies());
        let mut numbers: Vec<_> =
            bodies.filter_map(|body| std::str::from_utf8(&body).ok()?.parse().ok()).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Waits for exactly these deliveries, and for `pending` other messages.
    async fn assert_settles(&self, delivered: &[i32], pending: usize) {
        poll_until("the deliveries", async || self.delivered().len() >= delivered.len()).await;
        poll_until("the count", async || self.metric("store_pending") == pending as i64).await;
        assert_eq!(self.delivered(), delivered);
        assert_eq!((self.metric("store_poisoned"), self.metric("store_damaged_total")), (0, 0));
    }

    async fn restart(&mut self) {
        self.proxy.restart_gracefully();
        self.client =
            RawClient::connect_when_open(broker_endpoint(&self.proxy.namesrv).await).await;
    }

    async fn await_log(&self, text: &str) {
        poll_until(text, async || self.proxy.log().contains(text)).await;
    }

    /// Returns the file to delete.
    fn fill_disk(&self) -> PathBuf {
        let path = self.dir.path().join("volume/other-program");
        fill(&path);
        path
    }

    fn limit_descriptors(&self, current: Option<u64>) {
        let pid = Pid::from_raw(self.proxy.pid().cast_signed());
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(pid, Resource::Nofile, Rlimit { current: current.or(maximum), maximum }).unwrap();
    }
}

/// Appends until no block is left.
fn fill(path: &Path) {
    use std::io::Write;
    let mut file = std::fs::File::options().create(true).append(true).open(path).unwrap();
    let block = vec![0; 1 << 20];
    while file.write_all(&block).is_ok() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills_after_a_checkpoint_stops_only_new_holds() {
    let mut host = Host::start(&["--near-memory", "512KiB"]).await;
    assert_eq!(host.send(0..FAR_MESSAGES, DAY_MS).await.len(), FAR_MESSAGES as usize);
    poll_until("a checkpoint", async || host.metric("store_slot_files") > 0).await;
    let filler = host.fill_disk();

    let mut next = FAR_MESSAGES;
    let mut pending = FAR_MESSAGES as usize;
    loop {
        fill(&filler);
        let accepted = host.send(next..next + 100, DAY_MS).await.len();
        next += 100;
        pending += accepted;
        if accepted == 0 {
            break;
        }
    }
    for first in [0, 2] {
        fill(&filler);
        host.assert_relays().await;
        host.change("DELETE", first, "", "never").await;
        host.change("PATCH", first + 1, r#"{"due": "1ms"}"#, "moved").await;
        pending -= 2;
        host.assert_settles(&[1, 3][..=first as usize / 2], pending).await;
        host.restart().await;
    }
    host.change("DELETE", 4, "", "never").await;

    std::fs::remove_file(filler).unwrap();
    poll_until("a hold", async || !host.send(next..next + 1, 1).await.is_empty()).await;
    host.await_log("the key index moves back to the disk").await;
    host.change("DELETE", 5, "", "never").await;
    host.assert_settles(&[1, 3, next], pending - 2).await;
    poll_until("readiness", async || get(&host.proxy.admin, "/ready").await.0 == 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lack_of_descriptors_ends_without_a_restart() {
    let mut host = Host::start(&["--near-memory", "128KiB"]).await;
    let mut far = BTreeSet::from_iter(host.send(0..1_500, DAY_MS).await);
    host.change("PATCH", 0, r#"{"due": "1ms"}"#, "moved").await;
    host.assert_settles(&[0], far.len() - 1).await;

    host.limit_descriptors(Some(3));
    let near = host.send(1_500..1_520, 1).await;
    far.extend(host.send(1_520..FAR_MESSAGES, DAY_MS).await);
    host.assert_relays().await;
    host.await_log("Too many open files").await;
    host.limit_descriptors(None);

    let next = FAR_MESSAGES;
    poll_until("a hold", async || !host.send(next..next + 1, 1).await.is_empty()).await;
    host.change("DELETE", 1, "", "never").await;
    host.change("PATCH", 2, r#"{"due": "1ms"}"#, "moved").await;
    let delivered = [&[0, 2], &near[..], &[next]].concat();
    host.assert_settles(&delivered, far.len() - 3).await;
    host.restart().await;
    host.assert_settles(&delivered, far.len() - 3).await;
}
