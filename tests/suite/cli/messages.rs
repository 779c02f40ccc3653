//! How commands print messages, and read files of them.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::host::{Host, expect, utf16};
use super::text;
use crate::support::peer::{Act, Reply, ack_sends};

const SEND_MESSAGE: i32 = 10;

#[test]
fn tables_are_aligned_and_bounded_for_any_key() {
    let host = Host::new();
    let _proxy = host.start();
    let long = "\u{7}".repeat(14_000);
    for (tag, key) in
        [("关闭订单", "wide"), ("close", "a\u{202e}b\u{200b}\u{3164}"), ("long", &long)]
    {
        host.expect(&format!("send --topic Orders --delay 1h --tag {tag} --keys {key}"), 0, "held");
    }
    let table = host.expect("list", 0, "  关闭订单  wide\n");
    assert!(table.contains(r"  close     a\u{202e}b\u{200b}\u{3164}"), "{table}");
    assert!(table.contains(&format!("  long      {}...\n", r"\u{7}".repeat(12))), "{table}");
    host.expect("list --json", 0, &r"\u0007".repeat(14_000));
}

#[test]
fn local_time_has_the_offset_of_each_date() {
    let host = Host::new();
    let _proxy = host.start();
    let held = host.expect("send --topic Orders --delay 800d", 0, "held until ");
    let year = &held["held until ".len()..][..4];
    let in_zone = |line: &str, expected: &str| {
        expect(host.command(line).env("TZ", "NST3:30NDT,M3.2.0,M11.1.0"), 0, expected)
    };
    for (utc, local) in [
        ("01-15T12:00:00.250Z", "01-15T08:30:00.250-03:30"),
        ("07-15T01:00:00.000Z", "07-14T22:30:00.000-02:30"),
    ] {
        in_zone(&format!("send --topic Orders --local-time --delay {year}-{utc}"), local);
        in_zone("list --local-time", local);
        in_zone("list", utc);
        in_zone("list --local-time --json", utc);
    }
}

#[test]
fn import_reads_stdin_for_a_dash() {
    let host = Host::new();
    let _proxy = host.start();
    host.expect("send --topic Orders --delay 1h", 0, "held");
    let mut export = host.command("export").stdout(Stdio::piped()).spawn().unwrap();
    let import = host.command("import -").stdin(export.stdout.take().unwrap()).output().unwrap();
    assert!(export.wait().unwrap().success());
    assert!(text(&import.stderr).contains("1 already held"), "{import:?}");
}

#[test]
fn an_export_in_utf16_is_read_unless_its_text_may_have_changed() {
    let host = Host::new();
    let _proxy = host.start();
    host.expect("send --topic Orders --delay 1h --keys plain", 0, "held");
    let export = text(&host.command("export").output().unwrap().stdout).replace('\n', "\r\n");
    host.write("saved", utf16(&export));
    host.expect("import saved", 0, "1 already held");
    host.expect("send --from saved", 0, "1 sent");
    host.write("empty", "");
    host.expect("send --from empty", 0, "may have failed");
    host.write("changed", utf16(&export.replace("plain", "璁㈠崟")));
    for line in ["import changed", "send --from changed"] {
        host.expect(line, 1, "line 1: the file is UTF-16 and has non-ASCII text");
    }
}

#[test]
fn send_points_to_status_if_the_proxy_cannot_reach_the_broker() {
    let mut host = Host::new();
    host.runtime.block_on(host.broker.stop());
    let _proxy = host.start();
    let output = host.expect("send --topic Orders", 1, "run `rocketmq-timer-proxy status`");
    assert!(!output.to_lowercase().contains("tls"), "{output}");
}

#[test]
fn a_name_without_a_topic_is_found_and_a_change_asks_for_the_topic() {
    let host = Host::new();
    let _proxy = host.start();
    host.expect("send --topic Orders --delay 1h --name timeout:7", 0, "held");
    host.expect("find timeout:7", 0, "pending");
    host.expect("cancel timeout:7", 64, "give the topic as well");
    host.expect("cancel --name no-such-name", 64, "--topic <TOPIC>");
    host.expect(
        "find timeout:8",
        4,
        "not found: no message that is held or in the history (up to 3d)",
    );
}

#[test]
fn find_goes_on_to_parts_of_keys_and_names_in_every_state() {
    let host = Host::new();
    let _proxy = host.start();
    host.expect("send --topic Orders --delay 1h --name payment-timeout:4711", 0, "held");
    host.expect("cancel --topic Orders --name payment-timeout:4711", 0, "never");
    let found = host.expect("find 4711 --topic Orders", 4, "no exact match");
    assert!(found.starts_with("payment-timeout:4711 in Orders: cancelled at "), "{found}");
    host.expect("find 4711 --topic Orders --exact", 4, "not found");

    host.expect("send --topic Orders --delay 1h --keys order-4711", 0, "held");
    let found = host.expect("find 4711", 4, "the most urgent of 2 whose key or name contains");
    assert!(found.starts_with("order-4711 in Orders: pending, due at "), "{found}");
    let output = host.command("find 4711 --json").output().unwrap();
    let error: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(error["status"] == 404 && error["messages"].is_null(), "{error}");
    assert_eq!(error["similar"]["messages"].as_array().unwrap().len(), 2);
    host.expect("find 4712", 4, "as its id, key or name, or in a key or name");
}

#[test]
fn a_reschedule_prints_the_due_time_and_a_plus_sign_only_postpones() {
    let host = Host::new();
    let _proxy = host.start();
    host.expect("send --topic Orders --delay 1h --keys order-7", 0, "held");
    let due = || {
        host.expect("find order-7", 0, "due ").split("\ndue ").nth(1).unwrap().trim()[..24]
            .to_owned()
    };
    let before = due();
    host.expect("reschedule --topic Orders order-7 --due +15m", 64, &before);
    assert_eq!(due(), before);
    for delay in ["+2h", "15m"] {
        let printed =
            host.expect(&format!("reschedule --topic Orders order-7 --due {delay}"), 0, "due: ");
        assert!(printed.contains(&due()), "{printed}");
    }
    assert!(due() < before);
}

#[test]
fn a_number_that_is_not_meant_as_milliseconds_sends_nothing() {
    let host = Host::new();
    for delay in ["202701051000", "20270105100000", "20270105", "31536000000"] {
        host.expect(&format!("send --topic Orders --delay {delay}"), 64, delay);
    }
}

#[test]
fn the_remedy_of_an_import_resends_only_the_chosen_messages() {
    let host = Host::new();
    let _proxy = host.start();
    for key in ["kept", "restored", "dropped"] {
        host.expect(&format!("send --topic Orders --delay 1h --keys {key}"), 0, "held");
    }
    let export = text(&host.command("export").output().unwrap().stdout);
    host.write("backup", &export);
    for key in ["restored", "dropped"] {
        host.expect(&format!("cancel --topic Orders {key}"), 0, "never");
    }
    let remedy = host.expect("import backup", 0, "copy only their lines to a new file");
    let trailer = remedy.split_once("append the line ").unwrap().1.split(", and").next().unwrap();
    let line = export.lines().find(|it| it.contains("restored")).unwrap();
    let trailer = trailer.replace("COUNT", "1");
    host.write("chosen", format!("{line}\n"));
    host.expect("send --from chosen", 1, &format!("append {trailer}"));
    host.write("chosen", format!("{line}\n{trailer}\n"));
    host.expect("send --from chosen", 0, "1 sent");
    let list = host.expect("list", 0, "restored");
    assert_eq!((list.matches("kept").count(), list.contains("dropped")), (1, false), "{list}");
}

#[test]
fn single_sends_do_not_all_go_to_one_queue() {
    let host = Host::new();
    let _proxy = host.start();
    let queues = || {
        let sends = host.broker.requests_of(SEND_MESSAGE);
        BTreeSet::from_iter(sends.iter().map(|it| it.ext("queueId")))
    };
    let is_spread = (0..30).any(|_| {
        host.expect("send --topic Orders", 0, "sent at once");
        queues().len() > 1
    });
    assert!(is_spread, "{:?}", queues());
}

#[test]
fn a_repeated_command_sends_only_the_rejected_lines() {
    let host = Host::new();
    let _proxy = host.start();
    let line =
        |body| format!(r#"{{"topic":"Orders","properties":{{"KEYS":"k"}},"body":"{body}"}}"#);
    host.write("saved", ["1", "2", "3"].map(line).join("\n"));
    host.broker.script(|seen| match seen.code() {
        SEND_MESSAGE if seen.request.body == "2" => Act::Reply(Reply::code(1)),
        _ => ack_sends(seen),
    });
    host.expect("send --from saved", 1, "1 not sent and saved in saved.rest; repeat the command");
    host.broker.script(ack_sends);
    host.expect("send --from saved", 0, "1 sent");
    let sends = host.broker.requests_of(SEND_MESSAGE);
    assert_eq!(Vec::from_iter(sends.iter().map(|it| text(&it.request.body))), ["1", "2", "3", "2"]);
}

#[test]
fn an_interrupted_bulk_change_says_how_to_go_on() {
    let host = Host::new();
    for (change, advice) in [
        ("cancel", "without --confirm. To restore them, run"),
        ("reschedule --by 1h", "repeat it with the same token"),
    ] {
        let silent = host.runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let admin = silent.local_addr().unwrap();
        let line = format!("{change} --all --topic Orders --confirm token --admin {admin}");
        let child = host.command(&line).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let child = child.unwrap();
        let accept = async { tokio::time::timeout(Duration::from_secs(30), silent.accept()).await };
        let _connection = host.runtime.block_on(accept).unwrap().unwrap();
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let output = child.wait_with_output().unwrap();
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("interrupted") && stderr.contains(advice), "{stderr}");
        let has_undo =
            stderr.contains("-proxy undo ") && stderr.contains(&format!("--admin {admin}`"));
        assert_eq!(has_undo, change == "cancel", "{stderr}");
    }
}

#[test]
fn a_file_is_continued_after_a_signal() {
    let host = Host::new();
    let _proxy = host.start();
    let bodies = Vec::from_iter((1..=200).map(|number| number.to_string()));
    let line =
        |body| format!(r#"{{"topic":"Orders","properties":{{"KEYS":"k"}},"body":"{body}"}}"#);
    let file = Vec::from_iter(bodies.iter().map(line)).join("\n");
    for (name, signal) in [("interrupted", Signal::INT), ("killed", Signal::KILL)] {
        host.write(name, &file);
        host.broker.clear_requests();
        host.broker.script(|seen| match seen.code() {
            SEND_MESSAGE if seen.request.body == "3" => Act::Never,
            _ => ack_sends(seen),
        });
        let send = format!("send --from {name}");
        let child = host.command(&send).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let child = child.unwrap();
        let seen = host.runtime.block_on(host.broker.until_requests(SEND_MESSAGE, 3));
        kill_process(Pid::from_child(&child), signal).unwrap();
        host.broker.script(ack_sends);
        let mut expected = bodies.clone();
        if signal == Signal::INT {
            host.broker.respond(&seen[2], &Reply::stored(0, 0));
        }
        let output = child.wait_with_output().unwrap();
        if signal == Signal::INT {
            let stderr = text(&output.stderr);
            assert_eq!(output.status.code(), Some(1), "{stderr}");
            assert!(stderr.contains("not sent; repeat the command to continue"), "{stderr}");
            host.expect(&send, 0, "continuing with interrupted.rest");
        } else {
            host.expect(&send, 0, "line 3 of killed.sent, which may arrive twice");
            expected.insert(2, "3".to_owned());
        }
        host.expect(&send, 1, "was already sent");
        let sends = host.broker.requests_of(SEND_MESSAGE);
        assert_eq!(Vec::from_iter(sends.iter().map(|it| text(&it.request.body))), expected);
    }
}
