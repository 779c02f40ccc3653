//! How `serve` and `check` treat `--retry-delays` and `--max-pending`.

use super::host::Host;
use super::usage_error;
use crate::e2e::harness::cluster_body;
use crate::support::peer::{Act, Reply};

const GET_BROKER_CLUSTER_INFO: i32 = 106;
const GET_ALL_TOPIC_LIST: i32 = 206;

#[test]
fn an_invalid_value_stops_the_start() {
    for (flag, cause) in [
        ("--retry-delays=pay=15", r#""15" is not off or a list of 1 to 256 durations"#),
        ("--retry-delays=pay=0s", "durations above 0s"),
        ("--retry-delays=pay=", r#""" is not off or a list"#),
        ("--retry-delays=pay=1s;sms=2s", "separate delays with spaces and groups with commas"),
        ("--retry-delays=1s,2s", r#""2s" is a second value without a pattern"#),
        ("--retry-delays=pay=1s 3h", "--retry-delays has 3h, which exceeds --max-delay 2h"),
        ("--retry-delays=pay=15s,1m", "separate the delays of one group with spaces"),
        ("--max-pending=promo-*=1,500", "write numbers without separators"),
        ("--max-pending=0", r#""0" is not off or a number of messages above 0"#),
        ("--max-pending=promo-*=5M", "write only digits"),
        ("--max-pending=promo-*=5,000", r#""000" is not off or a number"#),
        ("--max-pending=1,2", r#""2" is a second value without a pattern"#),
    ] {
        // If the value is accepted, the start fails on the token file, with another exit code.
        let serve = ["serve", "--namesrv=127.0.0.1:1", "--admin-token-file=missing"];
        let stderr = usage_error(
            &[&serve[..], &["--data-dir=/dev/null/x", "--max-delay=2h", flag]].concat(),
        );
        let name = flag.split('=').next().unwrap();
        assert!(stderr.contains(name) && stderr.contains(cause), "{flag}: {stderr}");
    }
}

#[test]
fn check_shows_each_schedule_and_warns_of_unused_patterns_and_a_missing_journal() {
    const NO_JOURNAL: &str = "warn  --retry-delays: without a journal";
    let host = Host::new();
    let cluster = cluster_body(&[("broker-a", 0, &host.broker.address())], "");
    host.namesrv.script(move |seen| {
        Act::Reply(match seen.code() {
            GET_BROKER_CLUSTER_INFO => Reply::body(cluster.clone()),
            GET_ALL_TOPIC_LIST => Reply::body(
                r#"{"topicList":["mail","%RETRY%sms-2","%RETRY%pay","%RETRY%sms-1","%RETRY%other"]}"#,
            ),
            _ => Reply::code(17),
        })
    });
    assert!(!host.expect("check", 0, "0 failures").contains("retr"));

    host.set("RETRY_DELAYS", "pay=15s 1m,sms-*=5s,sms-1=9s,mail=1s");
    let output = host.expect("check", 0, NO_JOURNAL);
    let schedules = output.lines().filter_map(|line| line.strip_prefix("ok    retries of "));
    assert_eq!(Vec::from_iter(schedules), ["pay: 15s 1m", "sms-1: 5s", "sms-2: 5s"]);
    let unused = output.lines().filter_map(|line| {
        line.strip_prefix("warn  --retry-delays: ")?.split_once(" applies to no consumer group")
    });
    assert_eq!(Vec::from_iter(unused.map(|(pattern, _)| pattern)), ["sms-1", "mail"]);

    let output = super::text(&host.command("check --journal --name=a").output().unwrap().stdout);
    assert!(output.contains("retries of pay") && !output.contains(NO_JOURNAL), "{output}");

    let accounts = "accounts: [{accessKey: timer-proxy, secretKey: secret-of-the-proxy, \
                    defaultTopicPerm: PUB, defaultGroupPerm: SUB, groupPerms: [sms-1=PUB|SUB]}]";
    host.write("plain_acl.yml", accounts);
    host.write("secret", "secret-of-the-proxy");
    let mut check = host.command("check --acl=file --access-key=timer-proxy");
    check.args(["--acl-dir=.", "--secret-key-file=secret"]);
    let output = super::text(&check.output().unwrap().stdout);
    assert!(output.contains("--access-key needs PUB|SUB on the group pay\n"), "{output}");
    assert!(output.contains("ok    retries of sms-1: 5s"), "{output}");

    host.set("SKIP_TOPICS", "%RETRY%pay");
    host.expect("check", 0, "warn  retries of pay: they get the broker's delay");
    host.set("MAX_PENDING", "mail=5,mial=5,9000");
    let output = host.expect("check", 0, "warn  --max-pending: mial applies to no topic");
    assert_eq!(output.matches("--max-pending").count(), 1, "{output}");
    host.expect("check --mode observe", 0, "--retry-delays: has no effect with --mode observe");
}
