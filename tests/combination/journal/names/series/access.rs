//! Series under ACL.

use std::fs;

use rustix::process::Signal;

use super::Stepped;
use crate::accounts::{Account, Sender, acl_file};
use crate::journal::A;
use crate::journal::names::{NAME, Test, assert_response};
use crate::scenario::{Fault, Setup};
use crate::wire::request::RECALL;
use crate::wire::response::{ILLEGAL, OK};

fn write_rules(test: &Test, rules: &str) {
    let dir = test.group.members[A].settings.dir.clone();
    fs::write(dir.join("rules.new"), rules).unwrap();
    fs::rename(dir.join("rules.new"), dir.join("plain_acl.yml")).unwrap();
}

fn start(rules: &str) -> Stepped {
    start_on(Test::new(Setup { broker_acl: true, ..Setup::default() }), rules)
}

fn start_on(test: Test, rules: &str) -> Stepped {
    let mut run = Stepped::new(test);
    write_rules(&run.test, rules);
    let group = &mut run.test.group;
    let dir = format!("--acl-dir={}", group.members[A].settings.dir.display());
    group.flags(A).extend(["--acl=file".to_owned(), dir, "--park-after=1s".to_owned()]);
    group.use_account(A, Account::Proxy);
    run.test.start(A);
    run
}

#[test]
fn a_series_is_parked_while_its_account_may_not_publish() {
    let denied = acl_file().replace("defaultTopicPerm: PUB\n", "defaultTopicPerm: DENY\n");
    let deleted = acl_file().replace(&Account::Partner.key(), "Another-key");
    for rules in [denied, deleted] {
        let mut run = start(&acl_file());
        run.test.sender.credentials = Sender::Partner;
        let message = run.hourly(NAME);
        run.accept(A, &message);
        run.deliver(1);

        run.test.group.stop(A);
        write_rules(&run.test, &rules);
        run.test.start(A);
        run.set_hour(3);
        run.test.await_state(A, &message, "parked");
        assert_eq!(run.delivered_hours(NAME), [1]);

        write_rules(&run.test, &acl_file());
        run.test.group.process(A).signal(Signal::HUP);
        super::await_condition("the parked occurrence", || {
            run.test.group.api(A, "POST", "parked/redrive", "");
            run.delivered_hours(NAME).len() > 1
        });
        run.await_due(4);
        run.deliver(4);
        assert_eq!(run.delivered_hours(NAME), [1, 2, 4]);
    }
}

#[test]
fn a_whitelisted_address_cannot_register_a_series() {
    let mut run = start(&format!("globalWhiteRemoteAddresses:\n  - 127.0.0.1\n{}", acl_file()));
    run.test.broker.whitelist_all();
    run.test.sender.credentials = Sender::Unsigned;
    assert_response(&run.send(A, &run.hourly(NAME)), ILLEGAL, "whitelisted address");
    run.test.finish(&[]);
}

#[test]
fn acl_2_allows_a_named_message_but_no_series() {
    let test = Test::new(Setup::default());
    // The broker reports ACL 2.0 in the line after its name, and passes every permission probe.
    test.broker.configure(|it| it.reported_name = Some("broker-a\nauthenticationEnabled=true"));
    test.broker.inject(&[RECALL], Fault::Reject(OK));
    let mut run = start_on(test, &acl_file());
    let single = run.test.apply(A, "replace");
    let remark = "ACL 2.0 cannot authorize the occurrences";
    assert_response(&run.send(A, &run.hourly(NAME)), ILLEGAL, remark);
    run.test.finish(&[&single]);
}
