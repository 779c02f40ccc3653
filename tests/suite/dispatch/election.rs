//! Deliveries during a leader election. Only the tests advance the runtime's clock, so code that
//! waits for the 10 s request timeout never completes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::dispatch::dispatcher::Failover;
use rocketmq_timer_proxy::dispatch::lane::LaneConfig;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::route::{BrokerId, cluster_body};
use rocketmq_timer_proxy::store::{Due, Notice, Withdrawal, Withdrawn};
use rocketmq_timer_proxy::upstream::cluster::ClusterSettings;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};
use tokio::time::advance;

use super::harness::{Harness, lane_config};
use super::{past, send};
use crate::support::peer::{
    Act, GET_BROKER_CONFIG, ReceivedRequest, Reply, ScriptedPeer, ack_sends,
};
use crate::support::{FrozenTime, spin_until};
use crate::upstream::cluster::start_cluster;

const HOUR: Duration = Duration::from_secs(3600);
/// Longer than a replaced leader may be silent, and much shorter than the request timeout.
const SILENCE: Duration = Duration::from_millis(1_100);

struct Election {
    harness: Harness,
    name_server: ScriptedPeer,
    old: ScriptedPeer,
    new: ScriptedPeer,
    _time: FrozenTime,
    _directory: tempfile::TempDir,
}

impl Election {
    async fn start(old: impl Fn(&ReceivedRequest) -> Act + Send + Sync + 'static) -> Self {
        let _time = FrozenTime::new();
        let (old, new) = (ScriptedPeer::start(old).await, ScriptedPeer::broker().await);
        let name_server = ScriptedPeer::start(cluster_script(&[&old, &new])).await;
        let timeouts = NameServerSettings { read_within: HOUR, ..NameServerSettings::default() };
        let directory = tempfile::tempdir().unwrap();
        let cluster = start_cluster(
            NameServers::new(
                &[name_server.address()],
                timeouts,
                Metrics::new(),
                ConnectOptions::default(),
            ),
            ClusterSettings {
                every: HOUR,
                gone_after: HOUR,
                ..ClusterSettings::in_dir(directory.path())
            },
        )
        .await;
        cluster.refresh().await;
        let zero = Duration::ZERO;
        let config = LaneConfig { pause: (zero, zero), batches_after: Some(zero), ..lane_config() };
        let failover = Failover::new(FailoverAfter::default());
        let harness = Harness::start_with_cluster(
            cluster,
            &name_server,
            Arc::new(SystemClock::new()),
            config,
            failover,
        );
        Self { harness, name_server, old, new, _time, _directory: directory }
    }

    /// Makes `count` messages of one queue due, and returns the first.
    fn make_due(&self, count: usize) -> Due {
        let due: Vec<_> =
            (0..count).map(|n| self.harness.store.hold(&send(0, n), "a", past())).collect();
        self.harness.make_due(due.clone());
        due[0]
    }

    async fn old_received(&self, code: i32, count: usize) {
        spin_until("requests at the old leader", || self.old.requests_of(code).len() >= count)
            .await;
    }

    async fn old_received_handshakes(&self, count: usize) {
        let handshakes = || self.old.own_requests_of(GET_BROKER_CONFIG).len();
        spin_until("handshakes at the old leader", || handshakes() >= count).await;
    }

    async fn elect(&self, replicas: &[&ScriptedPeer]) {
        self.name_server.script(cluster_script(replicas));
        self.harness.cluster.refresh().await;
    }

    /// Waits for the deliveries, and returns how many are possible duplicates.
    async fn delivered(&self, count: usize) -> u64 {
        spin_until("the deliveries", || self.harness.store.completed().len() == count).await;
        self.harness.metrics.dispatch_possible_duplicates.get()
    }
}

/// A name server that lists these replicas, the leader first.
fn cluster_script(replicas: &[&ScriptedPeer]) -> impl Fn(&ReceivedRequest) -> Act + use<> {
    let id = |id| BrokerId { cluster: "c".to_owned(), name: "a".to_owned(), id };
    let table: BTreeMap<_, _> = (0..).map(id).zip(replicas.iter().map(|r| r.address())).collect();
    move |_| Act::Reply(Reply::body(cluster_body(&table)))
}

/// A leader that closes the connection on its first sends and never responds to later ones. After
/// two disconnects, the message is sent on a dedicated connection.
fn freezes_after(closes: usize) -> impl Fn(&ReceivedRequest) -> Act {
    let sends = AtomicUsize::new(0);
    move |seen| match seen.code() {
        320 if sends.fetch_add(1, Ordering::SeqCst) < closes => Act::Close,
        320 => Act::Never,
        _ => ack_sends(seen),
    }
}

#[tokio::test(start_paused = true)]
async fn send_to_frozen_leader_is_retried_at_new_leader() {
    for (closes, stays_listed) in [(0, false), (0, true), (2, false)] {
        let test = Election::start(freezes_after(closes)).await;
        test.make_due(1);
        test.old_received(320, closes + 1).await;
        advance(SILENCE).await;
        test.elect(&[&test.new, &test.old][..=usize::from(stays_listed)]).await;
        assert_eq!(test.delivered(1).await, 1);
        assert_eq!(test.new.requests_of(320).len(), 1);
        assert_eq!(test.harness.retries("hung_up"), 0, "the message is not a poison message");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancel_reports_that_the_frozen_leader_may_have_the_message() {
    let test = Election::start(freezes_after(0)).await;
    let due = test.make_due(1);
    test.old_received(320, 1).await;
    let outcome = Arc::new(OnceLock::new());
    let slot = Arc::clone(&outcome);
    let cancel = Withdrawal::new((due.due_ms, due.lsn), move |found| slot.set(found).unwrap());
    test.harness.due.send(Notice::Withdraw(cancel)).unwrap();
    advance(SILENCE).await;
    test.elect(&[&test.new]).await;
    spin_until("the cancel", || outcome.get().is_some()).await;
    assert_eq!(outcome.get(), Some(&Withdrawn::Here { due, maybe_sent: true }));
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_handshake_is_abandoned_without_a_possible_duplicate() {
    let test = Election::start(|_| Act::Never).await;
    test.make_due(1);
    test.old_received_handshakes(1).await;
    test.elect(&[&test.new]).await;
    assert_eq!(test.delivered(1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_leader_that_still_responds_finishes_its_send() {
    let test = Election::start(freezes_after(0)).await;
    test.make_due(1);
    test.old_received(320, 1).await;
    test.elect(&[&test.new]).await;
    test.harness.make_due(vec![test.harness.store.hold(&send(1, 1), "a", past())]);
    test.delivered(1).await;
    test.old.respond(&test.old.requests_of(320)[0], &Reply::stored(0, 0));
    assert_eq!(test.delivered(2).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_send_triggers_a_lookup_of_the_master() {
    let test = Election::start(freezes_after(0)).await;
    test.make_due(1);
    test.old_received(320, 1).await;
    test.name_server.script(cluster_script(&[&test.new]));
    for _ in 0..6 {
        advance(SILENCE).await;
    }
    spin_until("the lookup", || test.harness.cluster.master("a") == Some(test.new.address())).await;
}

#[tokio::test(start_paused = true)]
async fn a_timeout_at_the_old_leader_does_not_disable_batches_for_the_new_one() {
    let test = Election::start(freezes_after(0)).await;
    test.make_due(8);
    test.old_received(320, 1).await;
    test.old.script(|_| Act::Never);
    advance(Duration::from_secs(11)).await;
    test.old_received_handshakes(2).await;
    test.elect(&[&test.new]).await;
    test.delivered(8).await;
    let sizes: Vec<_> = test.new.requests_of(320).iter().map(|seen| seen.bodies().len()).collect();
    assert_eq!(sizes, [1, 7], "one message probes the broker, the rest is one batch");
}
