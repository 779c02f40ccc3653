//! Series in the commands and in the API.

use std::fs;

use super::{Stepped, await_condition};
use crate::journal::names::sender::named;
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC};
use crate::scenario::HOUR;

#[test]
fn the_commands_register_show_and_restore_a_series() {
    const RULE: &str = "0 9 * * MON-FRI";
    let test = Test::single(&[]);
    let send = |flags: &[&str], code| {
        let common = ["send", "--topic", TOPIC, "--name", NAME, "--repeat", RULE];
        test.expect_exit(A, &[&common[..], flags].concat(), code)
    };
    assert!(send(&[], 1).contains("SCHEDULE_ZONE"));
    send(&["--mode=keep"], 64);
    let output = send(&["--zone=Asia/Shanghai", "--delay=1h", "--until=30d"], 0);
    assert!(output.contains("repeats from"), "{output}");
    for command in [["find", NAME], ["list", "--state=series"]] {
        let output = test.expect_exit(A, &command, 0);
        assert!(output.contains(RULE) && output.contains("Asia/Shanghai"), "{output}");
    }
    let before = test.list_series(A).remove(0);
    assert_eq!(before["series"]["next"].as_array().unwrap().len(), 3);
    assert!(before["series"]["until"].is_string(), "{before}");

    let file = test.group.members[A].settings.dir.join("export.jsonl");
    fs::write(&file, test.run(A, &["export"]).stdout).unwrap();
    assert!(fs::read_to_string(&file).unwrap().contains(r#""series":true"#));
    test.expect_exit(A, &["cancel", "--topic", TOPIC, "--name", NAME], 0);
    assert!(test.list_series(A).is_empty());
    test.expect_exit(A, &["send", "--from", file.to_str().unwrap()], 0);
    let after = test.list_series(A).remove(0);
    for field in ["/dueMs", "/series/repeat", "/series/zone", "/series/until", "/series/next"] {
        assert_eq!(after.pointer(field).unwrap(), before.pointer(field).unwrap());
    }
}

#[test]
fn pages_have_each_series_once_although_all_advance_between_them() {
    let mut run = Stepped::peers();
    let names = ["a", "b", "c", "d", "e"];
    for (number, name) in names.into_iter().enumerate() {
        run.register([A, B][number % 2], name);
    }
    run.test.apply(A, "replace");
    let mut listed = Vec::new();
    let mut after = String::new();
    for hour in 1..=4 {
        let path = format!("timers?state=series&limit=2{after}");
        let page = run.test.group.api(A, "GET", &path, "").json();
        let rows = page["messages"].as_array().unwrap();
        assert!(rows.len() <= 2, "{page}");
        listed.extend(rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={next}");
        run.set_hour(hour);
        await_condition("all advances", || {
            let rows = run.test.list_series(A);
            rows.iter().filter(|row| row["dueMs"] == run.time_of(hour + 1)).count() == names.len()
        });
    }
    listed.sort();
    assert_eq!(listed, names);
}

#[test]
fn a_cancel_says_that_it_ends_a_series() {
    let mut run = Stepped::peers();
    run.register(B, NAME);
    let preview = run.test.expect_exit(A, &["cancel", "--topic", TOPIC, "--to", "2h"], 1);
    assert!(preview.contains(&format!("ends 1 series for good: {NAME}")), "{preview}");
    let result = run.test.expect_exit(A, &["cancel", "--topic", TOPIC, "--name", NAME], 0);
    assert!(result.contains("the whole series has ended"), "{result}");
}

#[test]
fn the_response_to_each_cancel_names_the_series_that_it_has_ended() {
    let mut run = Stepped::peers();
    for name in ["by-name", "listed", "detailed", "in-range"] {
        run.register(B, name);
    }
    let api = |method: &str, path: String, body: &str| run.test.group.api(A, method, &path, body);
    let by_name = api("DELETE", format!("timers?topic={TOPIC}&name=by-name"), "").json();
    assert_eq!(by_name["messages"][0]["series"]["name"], "by-name");
    assert_eq!(by_name["messages"][0]["seriesEnded"], true);

    let listed = api("POST", format!("timers/cancel?topic={TOPIC}"), "listed");
    assert_eq!(listed.body, "never listed\n");
    let header = ("x-timer-proxy-ended-series".to_owned(), "1".to_owned());
    assert!(listed.headers.contains(&header), "{listed:?}");
    let detailed = api("POST", format!("timers/cancel?topic={TOPIC}&details=true"), "detailed");
    assert_eq!(detailed.body, "never detailed ended-series detailed\n");

    let preview = api("DELETE", format!("timers?topic={TOPIC}&to=2h"), "").json();
    let token = preview["confirm"].as_str().unwrap();
    let arguments = ["cancel", "--topic", TOPIC, "--to", "2h", "--confirm", token];
    let output = run.test.expect_exit(A, &arguments, 0);
    assert!(output.contains("ended 1 series for good: in-range"), "{output}");
}

#[test]
fn find_shows_the_runs_of_a_series_that_was_registered_again() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.deliver(1);
    run.deliver(2);
    run.register(B, NAME);
    let output = run.test.expect_exit(A, &["find", NAME], 0);
    assert_eq!(output.lines().filter(|it| it.starts_with("run ")).count(), 2, "{output}");
}

#[test]
fn a_reschedule_by_key_ignores_the_message_that_was_replaced() {
    let mut run = Stepped::peers();
    for at in [A, B] {
        let mut message = named(NAME, "replace", HOUR);
        message.set("KEYS", "order-7");
        run.accept(at, &message);
    }
    for at in [A, B] {
        let arguments = ["reschedule", "order-7", "--topic", TOPIC, "--due=2h"];
        let output = run.test.expect_exit(at, &arguments, 0);
        assert!(output.contains("moved") && !output.contains("never"), "{output}");
    }
}
