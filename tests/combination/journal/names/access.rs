//! Names and expiry under ACL.

use std::fs;

use super::sender::{named, unnamed, with_expiry};
use super::{NAME, Test, assert_response};
use crate::accounts::{Account, Sender, acl_file};
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, GROUP};
use crate::producer::send_request;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Send, Setup};
use crate::wire::Packet;
use crate::wire::response::{ILLEGAL, OK};

pub(super) fn with_acl() -> Test {
    Test::new(Setup { broker_acl: true, ..Setup::default() })
}

pub(super) fn use_acl_file(test: &mut Test) {
    let dir = test.group.members[A].settings.dir.clone();
    fs::write(dir.join("plain_acl.yml"), acl_file()).unwrap();
    test.group.flags(A).extend(["--acl=file".to_owned(), format!("--acl-dir={}", dir.display())]);
}

#[test]
fn whoever_may_publish_may_change_a_name_and_nobody_else() {
    let mut test = with_acl();
    use_acl_file(&mut test);
    test.group.use_account(A, Account::Proxy);
    test.start(A);
    let first = test.apply(A, "replace");
    for credentials in Sender::UNAUTHENTICATED.into_iter().chain([Sender::Subscriber]) {
        test.sender.credentials = credentials;
        for mode in ["replace", "keep", "cancel"] {
            let response = test.send(A, &named(NAME, mode, HOUR));
            assert!(response.code != OK && response.get("msgId").is_empty(), "{response:?}");
        }
    }
    assert_eq!(test.state(A, &first), "pending");
    test.sender.credentials = Sender::Partner;
    let second = test.apply(A, "replace");
    test.finish(&[&second]);
}

#[test]
fn a_signed_one_way_send_with_a_misspelled_delay_is_held_and_delivered() {
    for has_account in [false, true] {
        let mut test = with_acl();
        use_acl_file(&mut test);
        if has_account {
            test.group.use_account(A, Account::Proxy);
        }
        test.start(A);
        let mut messages = [unnamed(0), unnamed(0)];
        for (message, sender) in messages.iter_mut().zip([Sender::Subscriber, Sender::Publisher]) {
            message.set("_STARTDELIVERTIME", now_ms() + HOUR);
            let send = Send::new(Kind::Single, &[]);
            let request = send_request(GROUP, &send, std::slice::from_ref(message));
            test.sender.connect(A).unwrap().write(&Packet { flag: 2, ..sender.sign(request) });
        }
        let is_held = || (test.metric(A, "store_pending") == 1).then_some(());
        poll_until(TIMEOUT, || "a pending message".into(), is_held);
        assert_eq!(test.delivered(), [""; 0]);
        test.finish(&[&messages[1]]);
    }
}

#[test]
fn a_proxy_that_cannot_sign_rejects_the_properties() {
    for (has_acl_file, remedy) in [(false, "--acl file"), (true, "--access-key")] {
        let mut test = with_acl();
        match has_acl_file {
            true => use_acl_file(&mut test),
            false => test.group.flags(A).push("--acl=probe".into()),
        }
        test.start(A);
        let expiring = with_expiry(unnamed(HOUR), HOUR);
        for message in [named(NAME, "replace", HOUR), named(NAME, "keep", HOUR), expiring] {
            assert_response(&test.send(A, &message), ILLEGAL, remedy);
        }
        // A cancel is not delivered, so it needs only the rules.
        let cancel = test.send(A, &named(NAME, "cancel", 0));
        assert_eq!(cancel.code, if has_acl_file { OK } else { ILLEGAL });
        test.finish(&[]);
    }
}
