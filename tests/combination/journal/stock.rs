//! Two mutual standbys lose their machines in turn, under load, in front of replicated stock
//! brokers. `tests/run.sh soak` runs the long forms.

mod long_stop;

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::producer::Load;
use super::{A, DEFAULT_LEASE, Group, TOPIC};
use crate::child_guard::poll_until;
use crate::client::broker_address;
use crate::cluster::replicated::ReplicaGroup;
use crate::runner::TIMEOUT;
use crate::stock::{ONE_CLUSTER, read_topic};

/// Release 0cd96f6 repeats 45 to 75 in twenty losses.
const MAX_REPEATED_COMMITS: usize = 10;

/// A machine is lost once it has this many pending messages.
const PENDING: u64 = 25;

#[test]
fn two_losses_on_a_sync_master() {
    lose_machines("sync", ReplicaGroup::master_and_slave, 2);
}

#[test]
#[ignore = "takes five minutes"]
fn twenty_losses_on_a_sync_master() {
    lose_machines("sync", ReplicaGroup::master_and_slave, 20);
}

#[test]
#[ignore = "takes five minutes"]
fn twenty_losses_on_a_dledger_group() {
    lose_machines("dledger", ReplicaGroup::dledger, 20);
}

fn lose_machines(name: &str, start: fn(&[&str]) -> ReplicaGroup, losses: usize) {
    let _guard = ONE_CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    let cluster = start(&[TOPIC]);
    let mut group = Group::new(&cluster.namesrv, DEFAULT_LEASE);
    group.start_pair();
    assert_eq!(group.journal(A, A)["replication"], name);
    // A slave connects some seconds after it has registered.
    group.await_slaves();
    let (interval, max_delay_ms) = (Duration::from_millis(10), 15_000);
    let load = Load { seed: crate::seed::seed(), producers: 4, interval, max_delay_ms };
    let mut slowest = Duration::ZERO;
    let producer = group.under_load(load, |group| {
        for loss in 0..losses {
            let (side, other) = (loss % 2, 1 - loss % 2);
            group.await_journal(side, side, |it| it["messages"].as_u64() >= Some(PENDING));
            let lost = Instant::now();
            group.lose(side);
            // In every fifth round, the replacement races with the standby.
            if loss % 5 != 4 {
                group.await_owner(other, side);
                slowest = slowest.max(lost.elapsed());
            }
            group.start(side);
            group.await_recovery();
        }
    });
    let master = || broker_address(&cluster.namesrv, TOPIC);
    let read = || read_topic(&poll_until(TIMEOUT, || "a master".into(), master), TOPIC);
    let mut report = group.audit(producer, read);
    eprintln!("{name}: slowest takeover {slowest:?}, {:#?}", report.coverage);
    if !report.violations.is_empty() {
        report.publish(&format!("journal-{name}"), losses);
    }
    assert!(report.violations.is_empty());
    let repeats = ["duplicates: repeated commit", "duplicates: simultaneous commits"];
    let repeats: usize = repeats.iter().filter_map(|it| report.coverage.get(*it)).sum();
    assert!(repeats <= MAX_REPEATED_COMMITS, "{repeats} transactions were repeated");
    for event in ["delivered: Half", "delivered: Single", "withheld: Cancelled"] {
        assert!(report.coverage.contains_key(event), "{event}");
    }
}
