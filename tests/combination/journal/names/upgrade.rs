//! The names that release bbe34d13 wrote keep their meaning, during and after a rolling upgrade.

use super::sender::named;
use super::series::takeover::{check_older_peer, check_older_standby};
use super::{NAME, Test, assert_response};
use crate::cluster::from_env;
use crate::journal::{A, B, TOPIC};
use crate::scenario::{Decision, HOUR, Setup};
use crate::wire::response::OK;

#[test]
#[ignore = "./tests/run.sh operations"]
fn names_outlast_a_rolling_upgrade() {
    let mut test = Test::with_journals(Setup::default());
    let current = test.group.members[A].settings.binary.clone();
    for member in &mut test.group.members {
        member.settings.binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_BBE34D13");
    }
    test.group.start_pair();
    test.apply(A, "replace");
    let exported = test.group.members[A].endpoint.export(TOPIC);
    test.apply(A, "replace");
    let kept = named("kept", "replace", HOUR);
    test.accept(B, &kept);
    test.accept(B, &named("paid", "replace", HOUR));
    test.accept(B, &named("committed", "replace", HOUR));
    let half = test.prepare(named("committed", "replace", HOUR));

    test.group.stop(A);
    test.group.members[A].settings.binary.clone_from(&current);
    test.start(A);
    test.group.await_pair();
    test.apply(A, "replace");
    test.apply(A, "replace");
    test.accept(A, &named("paid", "cancel", 0));
    test.end(&half, Decision::Commit);
    test.await_transactions();

    // The earlier release reads the short tombstones and the floors.
    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.lookup(B, NAME).iter().filter(|row| row["state"] == "pending").count(), 1);
    test.start(A);
    test.group.await_pair();
    test.group.stop(B);
    test.group.members[B].settings.binary = current;
    test.start(B);
    test.group.await_pair();
    assert_response(&test.accept(A, &named("kept", "keep", HOUR)), OK, "kept");
    test.apply(B, "cancel");
    assert_eq!(test.group.members[A].endpoint.import(&exported), ["known"]);
    test.finish(&[&kept, &half.0]);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_release_with_names_but_without_series_ends_no_series() {
    let release = "ROCKETMQ_TIMER_PROXY_TEST_RELEASED_BBE34D13";
    check_older_peer(release);
    check_older_standby(release);
}
