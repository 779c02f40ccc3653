//! A restart after SIGKILL as producers see it: a delayed send during recovery waits briefly and is
//! then held.

use rocketmq_timer_proxy::clock::Clock;
use tokio::net::TcpStream;

use crate::harness::{Rig, door_at, look, seed};
use crate::ledger::Answer;
use crate::load::judged;
use crate::support::client::RawClient;

const KILLS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_send_right_after_a_kill_is_held() {
    let mut rig = Rig::start(seed(), &[]).await;
    let door = door_at(&rig.proxy.namesrv).await;
    let load = rig.load();
    rig.random_pause(300..600).await;
    load.stop().await;
    for kill in 1..=KILLS {
        rig.kill();
        rig.proxy.spawn();
        look("the broker's port", async || TcpStream::connect(door).await.is_ok()).await;
        let mut client = RawClient::connect(door).await;
        let due_ms = rig.ledger.clock.wall_ms() + 100;
        let plan = rig.ledger.next_due_at(kill + 1, due_ms);
        let answer = client.call(plan.sent(), 1).await;
        rig.ledger.answered(plan.number, judged(&answer));
        assert_eq!(judged(&answer), Answer::Held, "{:?}", answer.header.remark);
        rig.proxy.await_ready();
        rig.open_door().await;
    }
    rig.settle().await;
    rig.ledger.verdict().assert_clean();
}
