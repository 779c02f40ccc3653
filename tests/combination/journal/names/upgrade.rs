//! The names that release bbe34d13 wrote keep their meaning, during and after a rolling upgrade.
//! Neither it nor 0.3.0 ends a series.

use super::sender::named;
use super::series::takeover::{
    await_occurrence, check_older_peer, check_older_standby, series_at_older_standby,
};
use super::series::{await_condition, series};
use super::{NAME, Test, assert_response};
use crate::backend::Backend;
use crate::cluster::from_env;
use crate::journal::{A, B, TOPIC};
use crate::process::{ProxyProcess, Settings};
use crate::scenario::{Decision, HOUR, Setup};
use crate::wire::response::{ILLEGAL, OK};

const RELEASE_0_3_0: &str = "ROCKETMQ_TIMER_PROXY_TEST_RELEASED_7D84E73D";

#[test]
#[ignore = "./tests/run.sh operations"]
fn names_outlast_a_rolling_upgrade() {
    let mut test = Test::with_timed_journals(Setup::default());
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
    test.group.await_recovery();
    test.apply(A, "replace");
    test.apply(A, "replace");
    test.accept(A, &named("paid", "cancel", 0));
    test.end(&half, Decision::Commit);
    test.await_transactions();
    let [moved, ended] = ["moved", "ended"].map(|name| named(name, "replace", HOUR));
    for message in [&moved, &ended] {
        let path = format!("timers/{}", test.accept(A, message).get("msgId"));
        assert_eq!(test.group.api(A, "PATCH", &path, r#"{"due": "2h"}"#).status, 200);
    }
    test.accept(A, &named("ended", "cancel", 0));

    // The earlier release reads the short tombstones and the floors, and skips the actors.
    test.group.lose(A);
    test.group.await_owner(B, A);
    test.await_state(B, &moved, "pending");
    test.await_state(B, &ended, "cancelled");
    assert_eq!(test.lookup(B, NAME).iter().filter(|row| row["state"] == "pending").count(), 1);
    test.start(A);
    test.group.await_recovery();
    test.group.stop(B);
    test.group.members[B].settings.binary = current;
    test.start(B);
    test.group.await_recovery();
    assert_response(&test.accept(A, &named("kept", "keep", HOUR)), OK, "kept");
    test.apply(B, "cancel");
    assert_eq!(test.group.members[A].endpoint.import(&exported), ["known"]);
    test.finish(&[&kept, &moved, &half.0]);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_release_with_names_but_without_series_ends_no_series() {
    let release = "ROCKETMQ_TIMER_PROXY_TEST_RELEASED_BBE34D13";
    check_older_peer(release);
    check_older_standby(release);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_as_a_peer_prevents_a_registration() {
    check_older_peer(RELEASE_0_3_0);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_opens_a_directory_without_series() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let pending = test.apply(A, "replace");
    test.reschedule_name(A, NAME, "2h");
    let paid = named("paid", "replace", HOUR);
    test.accept(A, &paid);
    test.accept(A, &named("paid", "cancel", 0));
    test.group.stop(A);
    test.group.members[A].settings.binary = from_env(RELEASE_0_3_0);
    test.start(A);
    // It skips the actors in the mark and in the history.
    test.await_state(A, &pending, "pending");
    test.await_state(A, &paid, "cancelled");
    assert_eq!(test.lookup(A, "paid")[0]["topic"], TOPIC);
    test.finish(&[&pending]);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_refuses_a_directory_with_a_series() {
    let mut test = Test::single(&[]);
    test.accept(A, &series(NAME, "1s"));
    test.group.stop(A);
    let current = test.group.members[A].settings.clone();
    let released = Settings { binary: from_env(RELEASE_0_3_0), ..current };
    let log = ProxyProcess::try_start(released).unwrap_err();
    assert!(log.contains("written by a newer release (format 5;"), "{log}");
    test.start(A);
    await_occurrence(&test);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_rejects_a_registration_and_an_exported_series() {
    let mut test = Test::single(&[]);
    test.group.members[B].settings.binary = from_env(RELEASE_0_3_0);
    test.start(B);
    let registration = series(NAME, "1d");
    assert_response(&test.send(B, &registration), ILLEGAL, "is not replace, keep or cancel");
    test.accept(A, &registration);
    let export = test.group.api(A, "GET", &format!("export?topic={TOPIC}&to=4d"), "").body;
    let response = test.group.api(B, "POST", "import", &export);
    assert!(response.body.contains("unknown field `series`"), "{export}: {response:?}");
    assert_eq!(test.metric(B, "store_pending"), 0);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_as_a_standby_hands_a_series_back() {
    check_older_standby(RELEASE_0_3_0);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn release_0_3_0_as_a_standby_keeps_a_series_until_its_upgrade() {
    let mut test = series_at_older_standby(RELEASE_0_3_0);
    // The gauge may count a message twice until the first sample after its load.
    await_condition("one pending message", || test.metric(B, "store_pending") == 1);
    test.group.stop(B);
    let current = test.group.members[A].settings.binary.clone();
    test.group.members[B].settings.binary = current;
    test.start(B);
    test.group.await_owner(B, A);
    await_occurrence(&test);
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn series_skip_nothing_in_a_rolling_upgrade_from_0_4_0() {
    let mut test = Test::with_timed_journals(Setup::default());
    let current = test.group.members[A].settings.binary.clone();
    for member in &mut test.group.members {
        member.settings.binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_9BA2093D");
    }
    test.group.start_pair();
    test.accept(A, &series(NAME, "10s"));
    for side in [A, B] {
        // The second time, the earlier release runs a translated rule with a run mark.
        test.group.stop(A);
        await_occurrence(&test);
        test.start(A);
        test.group.await_recovery();
        test.group.stop(side);
        test.group.members[side].settings.binary.clone_from(&current);
        test.start(side);
        test.group.await_recovery();
        test.accept(A, &series(NAME, "PT10S"));
        await_occurrence(&test);
        test.expect_exit(A, &["pause", TOPIC, "--name", "other"], (side == A).into());
    }
    let mut times = Vec::from_iter(test.broker.read_topic(TOPIC).iter().map(|it| it.born_ms));
    times.dedup();
    assert!(times.windows(2).all(|it| it[1] - it[0] == 10_000), "{times:?}");
}
