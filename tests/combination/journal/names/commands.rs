//! Names in the commands and in the API.

use super::sender::named;
use super::{NAME, Test};
use crate::backend::Backend;
use crate::http::Request;
use crate::journal::{A, B, TOPIC};
use crate::scenario::{HOUR, Kind};
use crate::wire::response::OK;

const BY_NAME: [&str; 4] = ["--topic", TOPIC, "--name", NAME];

impl Test {
    #[track_caller]
    fn by_name(&self, command: &str, flags: &[&str], code: i32) -> String {
        self.expect_exit(A, &[&[command], &BY_NAME[..], flags].concat(), code)
    }
}

#[test]
fn the_commands_send_find_and_cancel_by_name() {
    let test = Test::single(&[]);
    test.by_name("find", &[], 4);
    assert!(test.by_name("cancel", &[], 4).contains("any open transaction"));
    for _ in 0..2 {
        assert!(test.by_name("send", &["--delay=1h", "--expire=5m"], 0).contains("held until"));
    }
    assert!(test.by_name("find", &["--json"], 0).contains("expires"));
    assert!(test.by_name("send", &["--mode=keep"], 0).contains("not stored"));
    let found = test.expect_exit(A, &["find", "--name", NAME], 0);
    for text in ["replaced", "pending", NAME] {
        assert!(found.contains(text), "{found}");
    }
    assert!(test.expect_exit(A, &["find", NAME], 0).contains("pending"));
    test.by_name("cancel", &[], 0);
    assert!(test.by_name("send", &["--mode=cancel"], 0).contains("no message of this name"));
    test.expect_exit(A, &["cancel", "--name", NAME], 64);
    test.expect_exit(A, &["reschedule", "--name", NAME, "--due=1h"], 64);
    test.finish(&[]);
}

#[test]
fn what_matches_no_key_is_taken_as_a_name() {
    let mut test = Test::journal_pair();
    test.apply(B, "replace");
    test.accept(B, &named("listed", "replace", HOUR));
    test.expect_exit(A, &["find", NAME, "--topic", TOPIC], 0);
    test.expect_exit(A, &["reschedule", NAME, "--topic", TOPIC, "--due=2h"], 0);
    for _ in 0..2 {
        assert!(test.expect_exit(A, &["cancel", NAME, "--topic", TOPIC], 0).contains("never"));
        let list =
            test.group.api(A, "POST", &format!("timers/cancel?topic={TOPIC}"), "listed\nnone\n");
        assert_eq!(list.body, "never listed\nunknown none\n");
    }
    test.expect_exit(A, &["cancel", "none", "--topic", TOPIC], 4);
    test.finish(&[]);
}

#[test]
fn a_list_of_names_that_fills_the_body_is_decided_in_a_pair() {
    let mut test = Test::journal_pair();
    let names = Vec::from_iter((0..65_000).map(|number| format!("{number:x>128}")));
    test.accept(A, &named(&names[0], "replace", HOUR));
    test.accept(B, &named(&names[64_999], "replace", HOUR));
    // Unoptimized proxies need 40 s of CPU time for it.
    let request = Request::api("POST", &format!("timers/cancel?topic={TOPIC}"))
        .body(&names.join("\n"))
        .timeout(std::time::Duration::from_secs(300));
    let list = request.blocking_send(&test.group.members[A].endpoint.admin).unwrap().body;
    let known = list.lines().filter(|line| !line.starts_with("unknown ")).take(3);
    assert_eq!(Vec::from_iter(known), [0, 64_999].map(|at| format!("never {}", names[at])));
    test.finish(&[]);
}

#[test]
fn a_repeated_cancel_does_not_report_an_earlier_delivery_of_the_name() {
    let mut test = Test::journal_pair();
    let delivered = named(NAME, "replace", 0);
    test.accept(B, &delivered);
    test.await_state(A, &delivered, "delivered");
    test.apply(A, "replace");
    for _ in 0..2 {
        let list = test.group.api(A, "POST", &format!("timers/cancel?topic={TOPIC}"), NAME);
        assert_eq!(list.body, format!("never {NAME}\n"));
        assert!(test.by_name("cancel", &[], 0).contains("never"));
    }
}

#[test]
fn a_lookup_has_the_pending_message_and_the_latest_completed_ones() {
    let mut test = Test::single(&[]);
    let batch: Vec<_> = (0..120).map(|_| named(NAME, "replace", HOUR)).collect();
    assert_eq!(test.sender.send(A, Kind::Batch, &batch).code, OK);
    let found = test.group.api(A, "GET", &format!("timers?name={NAME}"), "").json();
    let keys = found["messages"].as_array().unwrap().iter().map(|row| &row["uniqueKey"]);
    assert_eq!(Vec::from_iter(keys), Vec::from_iter(batch[19..].iter().map(|it| it.key())));
    test.by_name("find", &[], 0);
    for query in ["name=a+b", "name=a&key=a", "name="] {
        for method in ["GET", "DELETE"] {
            let response = test.group.api(A, method, &format!("timers?topic={TOPIC}&{query}"), "");
            assert_eq!(response.status, 400, "{method} {query}");
        }
    }
    test.finish(&[&batch[119]]);
}

#[test]
fn a_restored_export_does_not_replace_a_later_message() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let file = test.group.members[A].settings.dir.join("export.jsonl");
    std::fs::write(&file, test.run(A, &["export"]).stdout).unwrap();
    let newest = test.apply(A, "replace");
    let output = test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0);
    assert!(output.contains("not stored"), "{output}");
    test.finish(&[&newest]);
}

#[test]
fn of_two_lines_with_one_name_the_later_send_is_restored() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let older = test.run(A, &["export"]).stdout;
    let newest = test.apply(A, "replace");
    let file = test.group.members[A].settings.dir.join("export.jsonl");
    std::fs::write(&file, [older, test.run(A, &["export"]).stdout].concat()).unwrap();
    test.group.lose(A);
    test.start(A);
    test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0);
    test.finish(&[&newest]);
}

#[test]
fn send_refuses_to_bypass_the_proxy_with_a_delay_or_a_name() {
    let test = Test::single(&[]);
    let namesrv = format!("--namesrv={}", test.broker.namesrv());
    let send = ["send", "--topic", TOPIC, &namesrv];
    for flags in [&["--delay=1h"][..], &["--name=n", "--mode=cancel"], &["--name=n", "--repeat=1h"]]
    {
        let output = test.expect_exit(A, &[&send[..], flags].concat(), 1);
        assert!(output.contains("nothing was sent") && output.contains("--listen"), "{output}");
    }
    assert_eq!(test.delivered().len(), 0);
    assert!(test.expect_exit(A, &send, 0).contains("sent at once"));
    assert_eq!(test.delivered().len(), 1);
}

#[test]
fn a_cancel_that_the_proxy_relays_fails_and_audit_finds_it() {
    let test = Test::single(&["--mode=observe"]);
    let namesrv = format!("--namesrv={}", test.broker.namesrv());
    let output = test.by_name("send", &["--mode=cancel"], 1);
    assert!(output.contains("delivered as an ordinary message"), "{output}");
    let report = test.expect_exit(A, &["audit", TOPIC, &namesrv], 3);
    assert!(report.contains("1 with a name that no proxy applied, including 1 cancel"), "{report}");
}

#[test]
fn a_command_that_finds_nothing_warns_about_a_misspelled_topic() {
    let mut test = Test::single(&[]);
    test.apply(A, "replace");
    let typo = format!("{TOPIC}x");
    for command in [
        "resume ?",
        "rate ? off",
        "quota ? off",
        "redrive --topic ?",
        "list --topic ? --state parked",
        "cancel --topic ? --from 2d",
    ] {
        for (topic, warns) in [(TOPIC, false), (typo.as_str(), true)] {
            let line = command.replace('?', topic);
            let output = test.expect_exit(A, &Vec::from_iter(line.split(' ')), 0);
            assert_eq!(output.contains("warning: no topic"), warns, "{line}: {output}");
            // The model of the name server lists no topics.
            assert_eq!(output.contains("but it may exist"), warns, "{line}: {output}");
        }
    }
}
