//! A pair of release 0cd96f6 is upgraded under load, one proxy at a time.

use std::time::Duration;

use super::Test;
use crate::backend::Backend;
use crate::cluster::from_env;
use crate::journal::producer::Load;
use crate::journal::{A, B, Group, Side, TOPIC};

fn upgrade(stop: fn(&mut Group, Side)) {
    let mut test = Test::timed();
    for member in &mut test.group.members {
        member.settings.binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    }
    // That release can commit an overdue transaction at the broker while its peer holds it.
    test.group.may_repeat_commits = true;
    test.group.start_pair();
    let interval = Duration::from_millis(20);
    let load = Load { seed: crate::seed::seed(), producers: 2, interval, max_delay_ms: 15_000 };
    let producer = test.group.under_load(load, |group| {
        for (side, other) in [(A, B), (B, A)] {
            group.await_journal(side, side, |it| it["messages"].as_u64() >= Some(25));
            stop(group, side);
            group.await_owner(other, side);
            group.members[side].settings.binary = crate::BINARY.into();
            group.start(side);
            group.await_recovery();
        }
    });
    let report = test.group.audit(producer, || test.broker.read_topic(TOPIC));
    assert!(report.violations.is_empty(), "{:#?}\n{}", report.violations, report.proxy_log);
    for event in ["delivered: Single", "withheld: Cancelled"] {
        assert!(report.coverage.contains_key(event), "{event}");
    }
}

#[test]
fn a_pair_is_upgraded_on_its_disks() {
    upgrade(Group::stop);
}

#[test]
fn a_pair_is_upgraded_on_empty_disks() {
    upgrade(|group, side| {
        group.stop(side);
        std::fs::remove_dir_all(group.data_dir(side)).unwrap();
    });
}
