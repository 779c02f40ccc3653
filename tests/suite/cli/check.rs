//! What `check` reports.

use std::fs::{self, File};
use std::process::Command;

use super::ENV_PREFIX;
use super::host::{Host, expect};
use crate::support::peer::{Act, Reply};
use crate::support::{TEST_TIMEOUT, refusing_address};

#[test]
fn reports_what_serve_would_reject_or_log() {
    let host = Host::new();
    host.expect("check --admin-token-file missing", 1, "bad   tokens: --admin-token-file: missing");
    let account = |secret| format!("- accessKey: shop-key\n  secretKey: {secret}\n");
    host.write(
        "plain_acl.yml",
        format!("accounts:\n{}{}", account("first-secret"), account("second-secret")),
    );
    host.expect("check --acl file --acl-dir .", 0, "accessKey shop-key is also defined");

    host.write("plain_acl.yml", format!("accounts:\n{}", account("first-secret")));
    let signed = "check --acl file --acl-dir . --access-key shop-key --secret-key-file secret";
    host.write("secret", "second-secret");
    host.expect(signed, 0, "another secret");
    host.write("secret", "first-secret");
    assert!(!host.expect(signed, 0, "0 failures").contains("another secret"));

    fs::create_dir(host.path("data")).unwrap();
    host.write("data/FORMAT", r#"{"format":99}"#);
    host.expect("check", 1, "bad   --data-dir");
}

#[test]
fn reports_settings_without_effect() {
    let host = Host::new();
    host.broker.script(|_| Act::Reply(Reply::body("messageDelayLevel=1s 2s\n")));
    assert!(!host.expect("check", 0, "0 failures").contains("no effect"));
    for (args, warning) in [
        ("--delay-levels=5s", r#"its messageDelayLevel is "1s 2s""#),
        ("--journal-lease=5s", "--journal-lease: has no effect without a journal"),
        ("--name=a", "--name: has no effect"),
        ("--adopt-store", "--adopt-store: has no effect"),
        ("--acl=probe", "--acl probe: has no effect"),
        ("--failover-after=1m", "--failover-after: has no effect"),
        ("--hold-topics=pay-* --skip-topics=p*", "pay-* has no effect"),
        ("--hold-topics=pay --ordered-topics=mail", "mail has no effect"),
    ] {
        host.expect(&format!("check {args}"), 0, warning);
    }
    let suggestion = "did you mean ROCKETMQ_TIMER_PROXY_MAX_DELAY?";
    expect(host.command("check").env(format!("{ENV_PREFIX}MAXDELAY"), "1d"), 0, suggestion);
    expect(host.command("check").env("rocketmq_time_proxy_max_delay", "1d"), 0, suggestion);
    host.set("MAX_DELAI", "1d");
    host.expect("check", 0, suggestion);
}

#[test]
fn warns_until_only_load_balancers_may_send_the_proxy_protocol() {
    const WARNING: &str = "warn  --proxy-protocol-from: any client can claim any address; \
                           list only the load balancers";
    let host = Host::new();
    for networks in ["0.0.0.0/0", "::/0", "127.0.0.8,0.0.0.0/0"] {
        host.expect(&format!("check --proxy-protocol-from {networks}"), 0, WARNING);
    }
    let output = host.expect("check --proxy-protocol-from 127.0.0.8,127.0.1.0/24", 0, "0 failures");
    assert!(!output.contains("--proxy-protocol-from"), "{output}");
}

#[test]
fn warns_of_a_comment_that_systemd_continues() {
    const WARNING: &str = "line 1: systemd before 254 takes the next line";
    let host = Host::new();
    let settings = fs::read_to_string(host.path("settings")).unwrap();
    for (comment, is_continued) in
        [("# C:\\\n", true), ("# C:\\\\\n", false), ("# C:\\\n\n", false)]
    {
        host.write("settings", format!("{comment}{settings}"));
        assert_eq!(host.expect("check", 0, "0 failures").contains(WARNING), is_continued);
    }
}

#[test]
fn recognizes_the_running_proxy_and_another_clusters_directory() {
    let host = Host::new();
    let mut proxy = host.start();
    host.expect("send --topic Orders --delay 1h", 0, "held until");
    host.expect("check", 0, &format!("--admin {}: used by the running proxy", proxy.admin));
    host.expect("check --grace=3s", 0, r#"--grace "3s" (now "10s")"#);
    host.expect("check --data-dir=second", 1, "bad   --admin");

    let other = Host::new();
    let foreign = format!("check --namesrv {}", other.namesrv.address());
    host.expect(&foreign, 1, "bad   --data-dir: the messages held here belong to");
    proxy.terminate();
    proxy.exit_within(TEST_TIMEOUT);
    host.set("LISTEN", "127.0.0.1:0");
    host.set("ADMIN", "127.0.0.1:0");
    let files =
        || ["data/cluster.json", "data/brokers.json"].map(|it| fs::read(host.path(it)).unwrap());
    let before = files();
    host.expect(&foreign, 1, "bad   --data-dir: the messages held here belong to");
    host.expect(&format!("{foreign} --adopt-store"), 0, "will be delivered to this one");
    assert_eq!(files(), before);
    host.expect("check", 0, "ok    --data-dir: it belongs to this cluster");
}

#[test]
fn reports_peers_that_are_unreachable_or_reject_the_token() {
    let host = Host::with_tokens();
    let (closed, _reserved) = refusing_address();
    host.expect(
        &format!("check --peers {closed}"),
        0,
        &format!("warn  peer {closed}: unreachable"),
    );

    let other = Host::with_tokens().beside(&host);
    let peer = other.start();
    host.set("PEERS", &peer.admin);
    let output = host.expect("check", 0, &format!("ok    peer {}", peer.admin));
    assert!(output.contains("it has no --peers"), "{output}");
    for (tokens, cause) in [
        ("operators full 0000000000000000", "it rejects this proxy"),
        ("operators full 6f1c0a0e5d7b4f0f", "read-only there"),
        ("viewer read 6f1c0a0e5d7b4f0f", "peers need a token"),
    ] {
        host.write("tokens", tokens);
        host.expect("check", 1, cause);
    }
}

#[test]
fn a_proxy_can_start_while_its_directory_is_checked() {
    let host = Host::new();
    let mut proxy = host.start();
    host.expect("send --topic Orders --delay 1h", 0, "held until");
    proxy.terminate();
    proxy.exit_within(TEST_TIMEOUT);
    // `check` reads this state file until the test closes it.
    let pipe = host.path("data/steering.json");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut command = host.command("check");
    let check = std::thread::spawn(move || expect(&mut command, 0, "used by the running proxy"));
    let (sender, opened) = std::sync::mpsc::channel();
    let path = pipe.clone();
    std::thread::spawn(move || sender.send(File::create(path).unwrap()));
    let writer = opened.recv_timeout(TEST_TIMEOUT).unwrap();
    fs::remove_file(pipe).unwrap();
    proxy.start_again();
    drop(writer);
    let output = check.join().unwrap();
    assert!(!output.contains("steering.json"), "{output}");
}
