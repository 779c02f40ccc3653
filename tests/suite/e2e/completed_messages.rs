//! What lookups and lists show of delivered and cancelled messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rocketmq_timer_proxy::clock::{Alarm, Clock, EpochMs};

use super::harness::{Proxy, TestClock, hold_all, namesrv_for, until};
use super::timer_api::{order, states};
use crate::compat::http::Admin;
use crate::support::TEST_TIMEOUT;
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_show_their_keys_after_a_restart() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let clock = TestClock::new();
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    let long = "x".repeat(14_000);
    let properties = format!("UNIQ_KEY\u{1}B\u{2}KEYS\u{1}订单 {long}\u{2}TIMER_DELAY_SEC\u{1}60");
    let sends = vec![order(7, "close", 1_000), send_v2("Orders", 0, &properties, "x")];
    hold_all(&mut proxy.client().await, sends).await;
    let admin = Admin::at(&proxy.app.admin);
    admin.ok("DELETE /api/v1/timers/B").await;
    clock.advance(1_000);
    proxy.delivered(1).await;
    let dir = proxy.dir();
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], clock).await;
    proxy.ready().await;
    let admin = Admin::at(&proxy.app.admin);
    for (state, expected, is_truncated) in [
        ("delivered", ["AC110007close", "order-7 shop-1", "close"], None),
        ("cancelled", ["B", "订单", ""], Some(true)),
    ] {
        let page = admin.ok(&format!("GET /api/v1/timers?state={state}")).await.json();
        let message = &page["messages"][0];
        assert_eq!(["uniqueKey", "keys", "tag"].map(|field| &message[field]), expected);
        assert_eq!(message["keysTruncated"].as_bool(), is_truncated);
    }
    proxy.stop().await;
}

/// Stops the thread that responds to probes.
#[derive(Default)]
struct Stall {
    is_wanted: Mutex<bool>,
    ended: Condvar,
    has_begun: AtomicBool,
}

struct StallingClock(TestClock, Arc<Stall>);

impl Clock for StallingClock {
    fn wall_ms(&self) -> EpochMs {
        let Self(clock, stall) = self;
        if std::thread::current().name() == Some("store-wheel") {
            let mut is_wanted = stall.is_wanted.lock();
            stall.has_begun.store(*is_wanted, Ordering::Release);
            stall.ended.wait_while_for(&mut is_wanted, |it| *it, TEST_TIMEOUT);
        }
        clock.wall_ms()
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.0.alarm()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_store_does_not_make_a_cancelled_message_pending() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let stall = Arc::<Stall>::default();
    let proxy =
        Proxy::for_broker(&broker.address(), StallingClock(clock.clone(), Arc::clone(&stall)))
            .await;
    // The probe for a near message needs the wheel thread.
    let sends = vec![order(1, "", 86_400_000), order(2, "", 120_000)];
    hold_all(&mut proxy.client().await, sends).await;
    let admin = Admin::at(&proxy.app.admin);
    admin.ok("DELETE /api/v1/timers/AC110001").await;
    *stall.is_wanted.lock() = true;
    // The history entry expires.
    clock.advance(61_000);
    until("the stall", || stall.has_begun.load(Ordering::Acquire)).await;

    assert_eq!(states(&admin.ok("GET /api/v1/timers/AC110001").await.json()), ["cancelled"]);
    assert_eq!(admin.call("GET /api/v1/timers/AC110002").await.status, 503);
    *stall.is_wanted.lock() = false;
    stall.ended.notify_all();
    assert_eq!(states(&admin.ok("GET /api/v1/timers/AC110002").await.json()), ["pending"]);
    proxy.stop().await;
}
