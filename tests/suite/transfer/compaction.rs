//! An export has each message once although spills and compactions move its record between pages.

use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::store::NEAR_BYTES;

use super::{DAY, MINUTE, bodies, body, call_api, next_cursor};
use crate::e2e::harness::{Proxy, START, TestClock, create_data_dir, hold_all, namesrv_for, until};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

const NEAR_MESSAGES: usize = 4_096;

/// A proxy with a paused topic, and an export that has returned its first page.
struct Export {
    proxy: Proxy,
    clock: TestClock,
    exported: Vec<String>,
    cursor: Option<String>,
    _cluster: [ScriptedPeer; 2],
}

impl Export {
    /// Message N has the key `kN`, and is due N ms after `due_ms`.
    async fn begin(messages: usize, due_ms: i64, segment_bytes: u64) -> Self {
        let broker = ScriptedPeer::broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = Arc::new(tempfile::tempdir().unwrap());
        create_data_dir(&dir.path().join("data"), 2, segment_bytes);
        let clock = TestClock::new();
        let small =
            |settings: &mut Settings| settings.near_memory = NEAR_MESSAGES as u64 * NEAR_BYTES;
        let mut proxy =
            Proxy::with_settings(dir, vec![namesrv.address()], clock.clone(), small).await;
        proxy.ready().await;
        assert_eq!(proxy.http("PUT", "/api/v1/pauses?topic=Orders", "{}").await.0, 200);
        let send = |n: usize| {
            let properties =
                format!("KEYS\u{1}k{n}\u{2}TIMER_DELIVER_MS\u{1}{}", due_ms + n as i64);
            send_v2("Orders", 0, &properties, body(n))
        };
        let mut client = proxy.client().await;
        for chunk in (0..messages).map(send).collect::<Vec<_>>().chunks(100) {
            hold_all(&mut client, chunk.to_vec()).await;
        }
        let cursor = Some(String::new());
        let mut export =
            Self { proxy, clock, exported: Vec::new(), cursor, _cluster: [broker, namesrv] };
        export.next_page(10).await;
        export
    }

    async fn next_page(&mut self, limit: usize) {
        let path = format!("export?limit={limit}{}", self.cursor.as_ref().unwrap());
        let page = call_api(&self.proxy.app.admin.to_string(), "GET", &path, "").await;
        assert_eq!(page.status, 200, "{page:?}");
        self.exported.extend(bodies(&page.body));
        self.cursor = next_cursor(&page).map(|cursor| format!("&after={cursor}"));
    }

    async fn finish(mut self, expected: impl Iterator<Item = usize>) {
        while self.cursor.is_some() {
            self.next_page(500).await;
        }
        assert_eq!(self.exported, expected.map(body).collect::<Vec<_>>());
        self.proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overdue_messages_are_copied_from_the_log_and_spilled() {
    let messages = NEAR_MESSAGES * 7 / 8;
    let mut export = Export::begin(messages, START + MINUTE, 256 << 10).await;
    let metrics = export.proxy.metrics.clone();
    assert_eq!(metrics.store_moved.get(), 0);
    export.clock.set(START + 2 * MINUTE);
    until("the due time", || metrics.dispatch_overdue.get() == messages as i64).await;
    // A write starts the spill, and the next page races with it.
    let later = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}86400", "not in the export");
    hold_all(&mut export.proxy.client().await, vec![later]).await;
    export.next_page(500).await;
    until("the spill", || {
        export.clock.advance(100);
        metrics.store_backlog_lanes.get() > 0
    })
    .await;
    assert!(metrics.store_moved.get() > 0);
    export.finish(0..messages).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_file_is_replaced_by_its_compacted_copy() {
    const MESSAGES: usize = 1_000;
    let export = Export::begin(MESSAGES, START + 40 * DAY, 32 << 10).await;
    let metrics = export.proxy.metrics.clone();
    until("the slot file", || {
        export.clock.advance(1_000);
        metrics.store_near.get() == 0
    })
    .await;
    let source = export.proxy.dir().path().join("data/far/0000000001.slot");
    assert!(source.exists());
    let is_kept = |n: &usize| *n < 10 || n.is_multiple_of(20);
    let keys: Vec<_> = (0..MESSAGES).filter(|n| !is_kept(n)).map(|n| format!("k{n}")).collect();
    let admin = export.proxy.app.admin.to_string();
    let cancelled = call_api(&admin, "POST", "timers/cancel?topic=Orders", &keys.join("\n")).await;
    assert_eq!(cancelled.body.matches("never").count(), keys.len(), "{cancelled:?}");
    until("the compaction", || {
        export.clock.advance(100);
        !source.exists()
    })
    .await;
    export.finish((0..MESSAGES).filter(is_kept)).await;
}
