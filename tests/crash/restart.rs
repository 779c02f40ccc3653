//! A restart after SIGKILL as producers see it: a delayed send during recovery waits briefly and is
//! then held.

use tokio::net::TcpStream;

use crate::harness::{Harness, broker_endpoint, poll_until};
use crate::ledger::SendOutcome;
use crate::load::classify_response;
use crate::support::client::RawClient;
use crate::support::seed::seed;

const KILLS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn delayed_send_during_recovery_is_held() {
    let mut harness = Harness::start(seed(), &[]).await;
    let endpoint = broker_endpoint(&harness.proxy.namesrv).await;
    let load = harness.start_load();
    harness.await_accepted(100, 0).await;
    load.stop().await;
    for kill in 1..=KILLS {
        harness.kill();
        harness.proxy.spawn();
        poll_until("the broker's port", async || TcpStream::connect(endpoint).await.is_ok()).await;
        let mut client = RawClient::connect(endpoint).await;
        let plan = harness.ledger.next_delayed_by(kill + 1, 100);
        let response = client.call(plan.request(), 1).await;
        harness.ledger.record_response(plan.number, classify_response(&response));
        assert_eq!(classify_response(&response), SendOutcome::Held, "{:?}", response.header.remark);
        harness.proxy.await_ready();
        harness.publish_endpoint().await;
    }
    harness.await_all_delivered().await;
    harness.ledger.verdict().assert_clean();
}
