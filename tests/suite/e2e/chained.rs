//! Two chained proxies. The second relays what the first delivers, even though the messages still
//! carry their delay properties.

use std::sync::Arc;

use rocketmq_timer_proxy::remoting::batch::Entries;

use super::harness::{Proxy, START, TestClock, hold_all};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chained_proxies_hold_a_message_only_once() {
    let broker = ScriptedPeer::broker().await;
    // This proxy's clock never reaches the due time.
    let second = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let clock = TestClock::new();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let servers = vec![second.app.namesrv.to_string()];
    let batches =
        |settings: &mut rocketmq_timer_proxy::config::Settings| settings.storm_batches = true;
    let mut first = Proxy::with_settings(dir, servers, clock.clone(), batches).await;
    first.ready().await;
    let properties = format!("DELAY\u{1}1\u{2}__STARTDELIVERTIME\u{1}{}", START + 1_000);
    hold_all(&mut first.client().await, vec![send_v2("Orders", 0, &properties, "x")]).await;
    clock.set(START + 1_000);
    let seen = &broker.until_requests(320, 1).await[0];
    let message = Entries::new(&seen.request.body).next().unwrap().unwrap();
    assert_eq!((message.body, message.properties.get("DELAY")), (&b"x"[..], Some(&b"1"[..])));
    first.delivered(1).await;
    assert_eq!(second.metrics.store_accepted.get(), 0);
    first.stop().await;
    second.stop().await;
}
