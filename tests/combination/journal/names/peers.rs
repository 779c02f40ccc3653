//! Names across proxies: peers, takeovers, evacuations and imports.

use rustix::process::Signal;

use super::sender::named;
use super::{NAME, Test, assert_response};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::clock::Clock;
use crate::journal::{A, B, DEFAULT_LEASE, GROUP, Group, LONG_LEASE, TOPIC};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR, Kind, Send, Setup};
use crate::wire::request::ALL_SENDS;
use crate::wire::response::{BUSY, NOT_CANCELLED, OK, UNAVAILABLE, UNCONFIRMED};

fn peers() -> Test {
    let mut test = Test::new(Setup::default());
    test.start_peers();
    test
}

#[test]
fn each_mode_reaches_the_message_of_a_peer() {
    let mut test = peers();
    let first = test.apply(A, "replace");
    let second = test.apply(B, "replace");
    assert_response(&test.accept(A, &named(NAME, "keep", HOUR)), OK, "kept");
    assert_eq!([&first, &second].map(|it| test.state(A, it)), ["replaced", "pending"]);
    test.apply(A, "cancel");
    assert_eq!(test.state(B, &second), "cancelled");
    test.finish(&[]);
}

#[test]
fn cancels_that_wait_for_a_delivery_do_not_delay_other_names() {
    let mut test = peers();
    test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    test.accept(A, &named(NAME, "replace", 1_000));
    poll_until(TIMEOUT, || "the delivery".into(), || test.broker.fault_hits().pop());
    for number in 0..10 {
        let cancel = [named(NAME, "cancel", 0)];
        let mut request = send_request(GROUP, &Send::new(Kind::Single, &[]), &cancel);
        request.opaque = 1_000_000 + number;
        test.sender.connect(A).unwrap().write(&request);
        assert_eq!(test.send(A, &named(&number.to_string(), "replace", HOUR)).code, OK);
    }
    assert_eq!(test.metric(A, "names_unconfirmed_total"), 0);
}

#[test]
fn a_later_send_wins_although_its_proxy_has_the_slower_clock() {
    let mut test = Test::new(Setup::default());
    let (mut clock, mut timeline) = Clock::install(&mut test.group.members[A].settings, 0);
    let offset_ms = timeline.now() - crate::child_guard::now_ms();
    clock.step(&mut timeline, HOUR / 2 - offset_ms);
    test.start_peers();
    let first = test.apply(A, "replace");
    let second = test.apply(B, "replace");
    assert_eq!([&first, &second].map(|it| test.state(B, it)), ["replaced", "pending"]);
}

#[test]
fn a_silent_peer_makes_each_mode_unconfirmed_until_it_is_repeated() {
    let mut test = peers();
    test.apply(B, "replace");
    test.group.crash(B);
    assert_response(&test.send(A, &named(NAME, "cancel", 0)), BUSY, "undecided");
    assert_response(&test.send(A, &named(NAME, "keep", HOUR)), BUSY, "cannot tell whether");
    let newest = named(NAME, "replace", HOUR);
    assert_response(&test.send(A, &newest), UNCONFIRMED, "an older message with this name may");
    assert_eq!(test.send(A, &named(NAME, "keep", HOUR)).code, UNCONFIRMED);

    test.start(B);
    test.accept(A, &named(NAME, "keep", HOUR));
    test.finish(&[&newest]);
}

#[test]
fn a_standby_applies_names_to_the_messages_of_a_lost_proxy() {
    let mut test = Test::timed_pair();
    test.apply(A, "replace");
    let old = test.apply(A, "replace");
    test.accept(A, &named("paid", "", HOUR));
    test.group.lose(A);
    let kept = test.confirm_eventually(B, Kind::Single, &[named(NAME, "keep", HOUR)]);
    assert_eq!(kept.code, OK);
    let newest = test.apply(B, "replace");
    assert_eq!(test.state(B, &old), "replaced");
    test.accept(B, &named("paid", "cancel", 0));

    test.start(A);
    test.group.await_recovery();
    test.group.lose(B);
    test.group.await_owner(A, B);
    test.finish(&[&newest]);
}

#[test]
fn a_retried_replace_that_the_journal_has_missed_survives_a_takeover() {
    let mut test = Test::with_lease(Setup::default(), DEFAULT_LEASE).with_short_timeouts();
    // Both attempts must fit into the lease.
    for side in [A, B] {
        test.group.set_flag(side, "--journal-wait", "200ms");
    }
    test.group.start_pair();
    let old = test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    let newest = named(NAME, "replace", HOUR);
    assert!(matches!(test.send(A, &newest).code, 10..=12));
    assert_eq!(test.send(A, &newest).code, UNAVAILABLE);
    test.group.crash(A);
    test.broker.heal();
    test.group.await_owner(B, A);
    test.start(A);
    test.group.await_recovery();
    assert_eq!([&old, &newest].map(|it| test.state(A, it)), ["pending"; 2]);
    test.accept(A, &newest);
    test.finish(&[&newest]);
}

#[test]
fn an_evacuated_message_keeps_its_name() {
    let mut test = peers();
    let old = test.apply(A, "replace");
    test.expect_exit(A, &["evacuate", "--to", &test.group.members[B].endpoint.admin], 0);
    assert_eq!(test.metric(B, "store_pending"), 1);
    let newest = test.apply(A, "replace");
    assert_eq!(test.state(B, &old), "replaced");
    test.finish(&[&newest]);
}

#[test]
fn no_name_is_confirmed_after_an_evacuation_to_a_proxy_that_is_not_a_peer() {
    let mut test = Test::single(&[]);
    test.start(B);
    test.apply(A, "replace");
    test.expect_exit(A, &["evacuate", "--to", &test.group.members[B].endpoint.admin], 0);
    for _ in 0..2 {
        assert_response(&test.send(A, &named(NAME, "cancel", 0)), BUSY, "which is not a peer");
        test.group.crash(A);
        test.start(A);
    }

    test.expect_exit(B, &["evacuate", "--to", &test.group.members[A].endpoint.admin], 0);
    test.expect_exit(A, &["peers", "--remove", &test.group.members[B].endpoint.admin], 0);
    test.apply(A, "cancel");
    test.finish(&[]);
}

#[test]
fn a_named_message_stays_at_its_source_while_a_peer_of_the_target_is_silent() {
    let mut test = Test::single(&[]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    test.group.flags(B).push(format!("--peers={}", silent.local_addr().unwrap()));
    test.start(B);
    let message = test.apply(A, "replace");
    let evacuate = ["evacuate", "--to", &test.group.members[B].endpoint.admin];
    let output = test.expect_exit(A, &evacuate, 1);
    assert!(output.contains("cannot tell whether a later message has replaced it"), "{output}");
    assert_eq!(test.state(A, &message), "pending");
    assert_eq!(test.metric(B, "store_pending"), 0);

    assert_response(&test.send(A, &named("other", "cancel", 0)), BUSY, "which is not a peer");
    test.expect_exit(A, &["peers", "--remove", &test.group.members[B].endpoint.admin], 0);
    test.apply(A, "cancel");
}

#[test]
fn a_cancel_is_too_late_if_a_lost_proxy_may_have_sent_the_message() {
    let mut test = Test::timed_pair();
    test.expect_exit(A, &["pause", TOPIC], 0);
    test.accept(A, &named(NAME, "replace", 0));
    // Its successor cannot rule out that it has sent the message.
    test.group.lose(A);
    test.group.await_owner(B, A);
    let cancel = [named(NAME, "cancel", 0)];
    for _attempt in 0..2 {
        assert_eq!(test.sender.send(B, Kind::Single, &cancel).code, NOT_CANCELLED);
    }
}

#[test]
fn an_undecided_cancel_does_not_remove_what_a_standby_has_kept() {
    let mut test = Test::timed_pair();
    let kept = test.apply(B, "replace");
    test.group.crash(B);
    assert_eq!(test.send(A, &named(NAME, "cancel", 0)).code, BUSY);
    test.group.process(A).signal(Signal::STOP);
    test.group.start(B);
    test.group.await_owner(B, A);
    assert_response(&test.accept(B, &named(NAME, "keep", HOUR)), OK, "kept");

    test.group.process(A).signal(Signal::CONT);
    test.group.await_recovery();
    test.finish(&[&kept]);
}

#[test]
fn an_import_skips_a_message_whose_name_has_a_later_one() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let other = named("other", "replace", HOUR);
    test.accept(A, &other);
    let exported = test.group.members[A].endpoint.export(TOPIC);
    test.group.lose(A);
    test.start(B);
    let newest = test.apply(B, "replace");
    assert_eq!(test.group.members[B].endpoint.import(&exported), ["known", "held"]);
    assert_response(&test.accept(B, &named("other", "keep", HOUR)), OK, "kept");
    test.finish(&[&newest, &other]);
}

#[test]
fn an_unconfirmed_cancel_does_not_remove_what_a_standby_has_kept() {
    // The fence must come after the response.
    let mut test = Test::with_lease(Setup::default(), DEFAULT_LEASE).with_short_timeouts();
    test.group.start_pair();
    let kept = test.apply(A, "replace");
    test.broker.inject(ALL_SENDS, Fault::DropRequest);
    assert_eq!(test.send(A, &named(NAME, "cancel", 0)).code, BUSY);
    assert_eq!(test.metric(A, "store_pending"), 0);
    test.group.crash(A);
    test.broker.heal();
    test.group.await_owner(B, A);
    assert_response(&test.accept(B, &named(NAME, "keep", HOUR)), OK, "kept");

    test.start(A);
    test.group.await_recovery();
    assert_eq!(test.state(A, &kept), "pending");
    for (from, to) in [(A, B), (B, A)] {
        test.expect_exit(from, &["evacuate", "--to", &test.group.members[to].endpoint.admin], 0);
    }
    test.finish(&[&kept]);
}

#[test]
fn an_evacuation_to_a_proxy_that_is_not_a_peer_outlasts_the_loss_of_its_source() {
    let mut test = Test::timed_pair();
    let mut others = Group::new(&test.broker.namesrv(), LONG_LEASE);
    others.flags(A).clear();
    others.stores = 100;
    others.start(A);
    let target = others.members[A].endpoint.admin.clone();
    test.apply(A, "replace");
    test.group.process(B).signal(Signal::STOP);
    assert!(test.expect_exit(A, &["evacuate", "--to", &target], 1).contains("every peer"));
    test.group.process(B).signal(Signal::CONT);
    test.group.await_recovery();
    assert!(test.expect_exit(A, &["evacuate", "--to", &target], 0).contains("peers --remove"));
    let cancel = named(NAME, "cancel", 0);
    let expect_rejection = |test: &mut Test, at| {
        assert_response(&test.send(at, &cancel), BUSY, "which is not a peer");
    };
    test.group.lose(A);
    test.group.await_owner(B, A);
    expect_rejection(&mut test, B);

    test.group.lose(B);
    test.group.start_both();
    test.group.await_recovery();
    expect_rejection(&mut test, A);
    test.expect_exit(B, &["peers", "--remove", &target], 0);
    assert_response(&test.send(A, &cancel), BUSY, "has messages of topic");
    let path = format!("timers?topic={TOPIC}&name={NAME}");
    assert_eq!(others.api(A, "DELETE", &path, "").json()["complete"], true);
    others.stop(A);
    test.accept(A, &cancel);
}
