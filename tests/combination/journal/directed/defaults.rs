//! Proxies that have neither `--journal` nor `--name`.

use test_support::command::Output;

use super::Test;
use crate::backend::Backend;
use crate::journal::producer::By;
use crate::journal::{A, B, Side, TOPIC};
use crate::model::{Fault, Model};
use crate::process::{ProxyProcess, Settings};
use crate::runner::TIMEOUT;
use crate::scenario::Setup;
use crate::wire::request::PULL;
use crate::wire::response::FORBIDDEN;

const USAGE_ERROR: Option<i32> = Some(64);

impl Test {
    fn with_default_journals() -> Self {
        let mut this = Self::timed();
        for member in &mut this.group.members {
            member.settings.remove_flag("--journal");
            member.settings.remove_flag("--name");
            member.settings.has_default_journal = true;
            member.settings.host_name = Some("shop1");
        }
        this
    }

    fn settings(&mut self, side: Side) -> &mut Settings {
        &mut self.group.members[side].settings
    }

    fn default_name(&self, side: Side) -> String {
        let (_, port) = self.group.members[side].endpoint.namesrv.rsplit_once(':').unwrap();
        format!("shop1-{port}")
    }

    /// Starts a proxy, which must own the journal of this name.
    #[track_caller]
    fn start_as(&mut self, side: Side, name: &str) {
        self.group.start(side);
        self.group.await_recovery();
        assert_eq!(self.group.queues_of(side, name)[0]["role"], "owner");
        self.producer.disconnect();
    }
}

#[test]
fn the_same_command_recovers_on_an_empty_disk() {
    let mut test = Test::with_default_journals();
    let name = test.default_name(A);
    test.start_as(A, &name);
    let [cancelled, kept] = [test.hold(), test.hold()];
    assert_eq!(test.producer.cancel(A, By::Id, cancelled), "never");

    test.group.lose(A);
    test.start_as(A, &name);

    test.deliver(A, kept);
    test.finish();
}

#[test]
fn the_directory_keeps_its_journal_under_another_host_name_and_in_observe_mode() {
    let mut test = Test::with_default_journals();
    let name = test.default_name(A);
    test.start_as(A, &name);
    let held = test.hold();
    test.group.stop(A);

    test.settings(A).host_name = Some("shop2");
    test.settings(A).set_flag("--mode", "observe");
    test.start_as(A, &name);

    assert!(test.group.logs().contains(&format!("set --name {name}")));
    test.deliver(A, held);
    test.finish();
}

#[test]
fn an_adopted_directory_journals_its_messages_in_the_new_cluster() {
    let mut test = Test::with_default_journals();
    let name = test.default_name(A);
    test.start_as(A, &name);
    let held = test.hold();
    test.group.stop(A);

    test.broker = Model::start(Setup::default());
    test.broker.create_topic(TOPIC);
    test.settings(A).upstream = test.broker.namesrv_address();
    test.settings(A).set_flag("--adopt-store", "true");
    test.start_as(A, &name);
    test.group.lose(A);
    test.settings(A).remove_flag("--adopt-store");
    test.start_as(A, &name);

    test.deliver(A, held);
    test.finish();
}

#[test]
fn a_new_proxy_stops_if_its_default_name_is_in_use() {
    let mut test = Test::with_default_journals();
    let name = test.default_name(B);
    test.settings(A).set_flag("--name", &name);
    test.start_as(A, &name);
    test.hold();

    let mut second = ProxyProcess::start_unsettled(test.settings(B).clone());

    assert_eq!(second.exit_within(TIMEOUT).code(), USAGE_ERROR);
    assert!(second.log().contains("set --name to one that is unique"), "{}", second.log());
    test.hold();
    test.settings(B).set_flag("--name", "b");
    test.start_as(B, "b");
    test.group.stop(B);
    test.finish();
}

#[test]
fn a_first_start_that_the_broker_denies_names_the_choice() {
    let mut test = Test::with_default_journals();
    test.settings(A).set_flag("--journal", "false");
    test.group.start(A);
    let held = test.hold();
    test.group.stop(A);

    test.broker.inject(&[PULL], Fault::Reject(FORBIDDEN));
    test.settings(A).remove_flag("--journal");
    let mut denied = ProxyProcess::start_unsettled(test.settings(A).clone());
    assert_eq!(denied.exit_within(TIMEOUT).code(), USAGE_ERROR);
    let log = denied.log();
    assert!(log.contains("needs PUB and SUB") && log.contains("set --journal=false"), "{log}");

    test.broker.heal();
    test.settings(A).set_flag("--journal", "false");
    test.group.start(A);
    test.producer.disconnect();
    test.deliver(A, held);
    test.finish();
}

#[test]
fn a_start_that_needs_a_choice_names_it() {
    let mut test = Test::with_default_journals();
    for (host_name, flag, choice) in [
        ("localhost", "--mode=hold", "--name is required"),
        ("3f2a9c41be07", "--mode=hold", "--name is required"),
        ("shop1", "--flush=async", "Remove --flush async"),
        ("shop1", "--acl=probe", "Set --access-key"),
    ] {
        test.settings(A).host_name = Some(host_name);
        let output = Output::of(test.settings(A).command().arg(flag));
        let text = output.text();
        assert_eq!(output.code, USAGE_ERROR, "{text}");
        assert!(text.contains(choice) && text.contains("--journal=false"), "{text}");
    }
    assert!(!test.group.data_dir(A).exists());
}
