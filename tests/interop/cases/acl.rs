//! A stock broker with ACL enabled, and clients with valid, invalid or missing signatures.

mod permissions;
mod site;
mod whitelists;

use std::process::Command;

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{Cluster, from_env};
use crate::driver::{Client, Consumer, Driver, Producer, Send, Sent};
use crate::harness::{
    DueWindow, RECEIVE_TIMEOUT, assert_held, assert_held_until, assert_relayed, find,
};
use crate::process::ProxyProcess;
use crate::proxy::start_proxy;

const ACCOUNTS: &str = "
accounts:
  - accessKey: shop-orders
    secretKey: 6f1c0a0e5d7b4f0f
    defaultTopicPerm: PUB|SUB
    defaultGroupPerm: SUB
    topicPerms:
      - Forbidden=SUB
  - accessKey: other-shop
    secretKey: 0f1e2d3c4b5a6978
    defaultTopicPerm: DENY
  - accessKey: timer-proxy
    secretKey: 9b2d4e8c7a615f30
    defaultTopicPerm: PUB
";
const VALID_CLIENT: Client = Client {
    version: "4.9.7",
    flags: &["-Ddriver.accessKey=shop-orders", "-Ddriver.secretKey=6f1c0a0e5d7b4f0f"],
};
/// Version 5.3.3 supports recall.
const VALID_CLIENT_5_3_3: Client = Client { version: "5.3.3", flags: VALID_CLIENT.flags };
const OTHER_ACCOUNT_5_3_3: Client = Client {
    version: "5.3.3",
    flags: &["-Ddriver.accessKey=other-shop", "-Ddriver.secretKey=0f1e2d3c4b5a6978"],
};
const WRONG_SECRET_CLIENT: Client = Client {
    version: "4.9.7",
    flags: &["-Ddriver.accessKey=shop-orders", "-Ddriver.secretKey=0000000000000000"],
};

fn assert_rejected(sent: &Sent, code: i32, remark: &str) {
    let text = sent.text.as_deref().unwrap_or_default();
    assert!(!sent.ok && sent.code == Some(code) && text.contains(remark), "{sent:?}");
}

#[test]
fn send_that_would_fail_acl_at_delivery_is_rejected_early() {
    let cluster = Cluster::start_with_acl("4.9.7", ACCOUNTS);
    let proxy = start_proxy(&cluster.namesrv, &["--acl", "probe"]);
    let java = Driver::start(&cluster.scratch(), VALID_CLIENT);
    let producer = Producer::start(&java, &proxy.namesrv);
    // The first message makes the broker create the topic.
    let plain = producer.must_send(&Send::new("Signed", "plain"));
    assert_relayed(&plain, &cluster);
    let consumer = Consumer::start(&java, &proxy.namesrv, "Signed");

    let due_ms = now_ms() + 2_000;
    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        let send = Send::new("Signed", kind).with_delay(kind, &due_ms.to_string());
        assert_held_until(&producer.must_send(&send), &proxy, due_ms);
    }
    let relative = Send::new("Signed", "relative").with_delay("TIMER_DELAY_MS", "2000");
    assert_held(&producer.must_send(&relative), &proxy);
    let level = Send::new("Signed", "level").with_delay("setDelayTimeLevel", "1");
    assert_rejected(&producer.send(&level), 13, "invalidates its signature");
    let messages = consumer.messages(4, RECEIVE_TIMEOUT);
    DueWindow::at(due_ms).check(find(&messages, "__STARTDELIVERTIME"));
    DueWindow::at(due_ms).check(find(&messages, "TIMER_DELIVER_MS"));
    find(&messages, "relative");

    let unsigned = Driver::start(&cluster.scratch(), Client::JAVA_4_9_7);
    let unsigned = Producer::start(&unsigned, &proxy.namesrv);
    let timed = |ms: i64| {
        Send::new("Signed", "x").with_delay("__STARTDELIVERTIME", &(now_ms() + ms).to_string())
    };
    // For response code 1, the client does not expose the remark.
    for send in [Send::new("Signed", "x"), timed(3_600_000)] {
        assert_rejected(&unsigned.send(&send), 1, "still failed");
    }

    let by_default = start_proxy(&cluster.namesrv, &[]);
    let sent = Producer::start(&java, &by_default.namesrv).send(&timed(3_600_000));
    assert_rejected(&sent, 13, "--acl file");

    // The key has just been verified, so only the broker detects a wrong secret, at delivery.
    let wrong = Driver::start(&cluster.scratch(), WRONG_SECRET_CLIENT);
    let wrong = Producer::start(&wrong, &proxy.namesrv);
    assert_rejected(&wrong.send(&Send::new("Signed", "x")), 1, "still failed");
    let held = wrong.must_send(&timed(3_600_000));
    assert_held(&held, &proxy);
    proxy.deliver_now(&held.result().offset_msg_id);
    // A proxy that has not verified the key detects it at send time.
    let probing = start_proxy(&cluster.namesrv, &["--acl", "probe"]);
    for (client, is_valid) in [(WRONG_SECRET_CLIENT, false), (VALID_CLIENT, true)] {
        let java = Driver::start(&cluster.scratch(), client);
        let sent = Producer::start(&java, &probing.namesrv).send(&timed(3_600_000));
        assert_eq!(sent.ok, is_valid, "{sent:?}");
    }
    poll_until(
        RECEIVE_TIMEOUT,
        || "the broker to reject the message".to_owned(),
        || (proxy.metric("dispatch_retries_total") > 0).then_some(()),
    );
    assert_eq!(consumer.messages(4, RECEIVE_TIMEOUT).len(), 4);
}

#[test]
fn recall_requires_permission_to_send() {
    let cluster = Cluster::start_with_acl("4.9.7", ACCOUNTS);
    let proxy = start_proxy(&cluster.namesrv, &["--acl", "probe"]);
    let owner = Driver::start(&cluster.scratch(), VALID_CLIENT_5_3_3);
    let owner = Producer::start(&owner, &proxy.namesrv);
    owner.must_send(&Send::new("Signed", "plain"));
    let due_ms = now_ms() + 3_600_000;
    let held = owner.must_send(&Send::new("Signed", "x").property("__STARTDELIVERTIME", due_ms));
    let handle = held.result().recall_handle.clone().expect("a recall handle");
    let recalled = |client| {
        let java = Driver::start(&cluster.scratch(), client);
        let producer = Producer::start(&java, &proxy.namesrv);
        producer.recall("Signed", &handle)["ok"] == true
    };
    for unauthorized in [OTHER_ACCOUNT_5_3_3, Client::JAVA_5_3_3] {
        assert!(!recalled(unauthorized), "{unauthorized:?}");
        assert_eq!(proxy.metric("store_pending"), 1);
    }
    assert!(recalled(VALID_CLIENT_5_3_3));
    assert_eq!(proxy.metric("store_pending"), 0);
}

/// The proxy's account can list the groups, but lacks SUB.
fn assert_dead_letters_are_unknown(proxy: &ProxyProcess, key: &str) {
    let find_group = || {
        let found = proxy.run(&["find", key]).stdout;
        found.lines().find(|line| line.starts_with("  group")).map(str::to_owned)
    };
    let describe = || format!("a group in {:?}", proxy.run(&["find", key]));
    let line = poll_until(RECEIVE_TIMEOUT, describe, find_group);
    assert!(line.contains("dead letter unknown: the broker's ACL denies"), "{line}");
}

#[test]
fn proxy_signs_modified_messages_of_authorized_senders() {
    let cluster = Cluster::start_with_acl("4.7.1", ACCOUNTS);
    let conf = cluster.scratch();
    let write = |name: &str, text: &str| {
        let path = conf.join(name);
        std::fs::write(&path, text).expect("the file is written");
        path.display().to_string()
    };
    write("plain_acl.yml", ACCOUNTS);
    let secret = write("secret", "9b2d4e8c7a615f30\n");
    let conf = conf.display().to_string();
    let flags = ["--acl", "file", "--acl-dir", &conf, "--access-key", "timer-proxy"];
    let flags = [&flags[..], &["--secret-key-file", &secret]].concat();
    let proxy = start_proxy(&cluster.namesrv, &flags);
    let java = Driver::start(&cluster.scratch(), VALID_CLIENT);
    let producer = Producer::start(&java, &proxy.namesrv);
    producer.must_send(&Send::new("Signed", "plain"));
    let consumer = Consumer::start(&java, &proxy.namesrv, "Signed");

    let kinds = [("setDelayTimeLevel", "1"), ("TIMER_DELAY_MS", "1200"), ("TIMER_DELAY_SEC", "1")];
    let sends = kinds.map(|(kind, value)| Send::new("Signed", kind).with_delay(kind, value));
    for send in &sends {
        assert_held(&producer.must_send(send), &proxy);
    }
    let timed = |topic, due_ms| Send::new(topic, "timed").property("__STARTDELIVERTIME", due_ms);
    let due_ms = now_ms() + 1_000;
    assert_held_until(&producer.must_send(&timed("Signed", due_ms)), &proxy, due_ms);
    let messages = consumer.messages(5, RECEIVE_TIMEOUT);
    for (kind, _) in kinds {
        find(&messages, kind);
    }
    assert_dead_letters_are_unknown(&proxy, &find(&messages, "TIMER_DELAY_MS").uniq_key);

    run_go_client(&proxy, "6f1c0a0e5d7b4f0f").expect("all Go sends are accepted");
    let messages = consumer.messages(11, RECEIVE_TIMEOUT);
    let transactions = ["go transaction", "go transaction with a level"];
    for body in ["go level", "go time", "go batch 1", "go batch 2"].into_iter().chain(transactions)
    {
        find(&messages, body);
    }
    let accepted = proxy.metric("store_accepted_total");
    let outcome =
        run_go_client(&proxy, "0000000000000000").expect_err("a wrong secret is rejected");
    assert!(outcome.contains("signature"), "{outcome}");

    let later_ms = now_ms() + 3_600_000;
    let forbidden = producer.send(&timed("Forbidden", later_ms));
    assert!(!forbidden.ok, "{forbidden:?}");
    let wrong = Driver::start(&cluster.scratch(), WRONG_SECRET_CLIENT);
    let wrong = Producer::start(&wrong, &proxy.namesrv);
    for send in
        [timed("Signed", later_ms), Send::new("Signed", "x").with_delay("setDelayTimeLevel", "1")]
    {
        let sent = wrong.send(&send);
        assert!(!sent.ok, "{sent:?}");
    }
    assert_eq!(proxy.metric("store_accepted_total"), accepted);
}

/// Runs the Go driver, which exits at its first failure. `Err` contains its stderr.
fn run_go_client(proxy: &ProxyProcess, secret: &str) -> Result<(), String> {
    let output = Command::new(from_env("ROCKETMQ_TIMER_PROXY_TEST_GO"))
        .args([&proxy.namesrv, "Signed", "1000"])
        .envs([("ACCESS_KEY", "shop-orders"), ("SECRET_KEY", secret)])
        .output()
        .expect("the Go client starts");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(stderr) }
}
