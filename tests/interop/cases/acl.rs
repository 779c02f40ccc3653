//! A stock broker with ACL enabled, and clients with valid, invalid or missing signatures.

use std::process::Command;
use std::time::Duration;

use crate::child_guard::{await_start, now_ms};
use crate::cluster::{Cluster, from_env};
use crate::driver::{Client, Consumer, Driver, Producer, Send, Sent};
use crate::harness::{self, Due, GRACE, assert_held, assert_relayed, find};
use crate::proxy::ProxyProcess;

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
const SIGNS: Client = Client {
    version: "4.9.7",
    flags: &["-Ddriver.accessKey=shop-orders", "-Ddriver.secretKey=6f1c0a0e5d7b4f0f"],
};
/// Version 5.3.3 supports recall.
const SIGNS_5_3_3: Client = Client { version: "5.3.3", flags: SIGNS.flags };
const ANOTHER_5_3_3: Client = Client {
    version: "5.3.3",
    flags: &["-Ddriver.accessKey=other-shop", "-Ddriver.secretKey=0f1e2d3c4b5a6978"],
};
const SIGNS_WRONGLY: Client = Client {
    version: "4.9.7",
    flags: &["-Ddriver.accessKey=shop-orders", "-Ddriver.secretKey=0000000000000000"],
};

fn assert_refused(sent: &Sent, code: i32, words: &str) {
    let text = sent.text.as_deref().unwrap_or_default();
    assert!(!sent.ok && sent.code == Some(code) && text.contains(words), "{sent:?}");
}

#[test]
fn what_would_be_refused_at_its_time_is_refused_at_once() {
    // Take the lock: the machine can run only one extra cluster at a time.
    let _turn = harness::take();
    let cluster = Cluster::checking("4.9.7", ACCOUNTS);
    let proxy = ProxyProcess::start(&cluster.namesrv);
    let java = Driver::start(&cluster.scratch(), SIGNS);
    let producer = Producer::start(&java, &proxy.namesrv);
    // The first message makes the broker create the topic.
    let plain = producer.must_send(&Send::new("Signed", "plain"));
    assert_relayed(&plain, &cluster);
    let consumer = Consumer::start(&java, &proxy.namesrv, "Signed");

    let due_ms = now_ms() + 2_000;
    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        let send = Send::new("Signed", kind).asking(kind, &due_ms.to_string());
        assert_held(&producer.must_send(&send), &proxy);
    }
    let relative = Send::new("Signed", "relative").asking("TIMER_DELAY_MS", "2000");
    assert_held(&producer.must_send(&relative), &proxy);
    let level = Send::new("Signed", "level").asking("setDelayTimeLevel", "1");
    assert_refused(&producer.send(&level), 13, "invalidates its signature");
    let messages = consumer.messages(4, GRACE);
    Due::at(due_ms).check(find(&messages, "__STARTDELIVERTIME"));
    Due::at(due_ms).check(find(&messages, "TIMER_DELIVER_MS"));
    find(&messages, "relative");

    let unsigned = Driver::start(&cluster.scratch(), Client::JAVA_4_9_7);
    let unsigned = Producer::start(&unsigned, &proxy.namesrv);
    let timed = |ms: i64| {
        Send::new("Signed", "x").asking("__STARTDELIVERTIME", &(now_ms() + ms).to_string())
    };
    // For response code 1, the client does not expose the remark.
    for send in [Send::new("Signed", "x"), timed(60_000)] {
        assert_refused(&unsigned.send(&send), 1, "still failed");
    }

    // By default, a wrong secret key is detected only by the broker, at delivery.
    let wrong = Driver::start(&cluster.scratch(), SIGNS_WRONGLY);
    let wrong = Producer::start(&wrong, &proxy.namesrv);
    assert_refused(&wrong.send(&Send::new("Signed", "x")), 1, "still failed");
    assert_held(&wrong.must_send(&timed(100)), &proxy);
    // `--acl probe` detects it at send time, with one check per access key and client address.
    let asking = ProxyProcess::start_with(&cluster.namesrv, &["--acl", "probe"]);
    for (client, is_known) in [(SIGNS_WRONGLY, false), (SIGNS, true)] {
        let java = Driver::start(&cluster.scratch(), client);
        let sent = Producer::start(&java, &asking.namesrv).send(&timed(60_000));
        assert_eq!(sent.ok, is_known, "{sent:?}");
    }
    await_start(
        Duration::from_secs(20),
        || "the broker to reject the message".to_owned(),
        || (proxy.metric("dispatch_retries_total") > 0).then_some(()),
    );
    assert_eq!(consumer.messages(4, GRACE).len(), 4);
}

#[test]
fn messages_are_taken_back_for_those_who_may_send_them() {
    let _turn = harness::take();
    let cluster = Cluster::checking("4.9.7", ACCOUNTS);
    let proxy = ProxyProcess::start(&cluster.namesrv);
    let own = Driver::start(&cluster.scratch(), SIGNS_5_3_3);
    let own = Producer::start(&own, &proxy.namesrv);
    own.must_send(&Send::new("Signed", "plain"));
    let due_ms = now_ms() + 60_000;
    let held = own.must_send(&Send::new("Signed", "x").property("__STARTDELIVERTIME", due_ms));
    let handle = held.result().recall_handle.clone().expect("a recall handle");
    let recalled = |client| {
        let java = Driver::start(&cluster.scratch(), client);
        let producer = Producer::start(&java, &proxy.namesrv);
        producer.recall("Signed", &handle)["ok"] == true
    };
    for stranger in [ANOTHER_5_3_3, Client::JAVA_5_3_3] {
        assert!(!recalled(stranger), "{stranger:?}");
        assert_eq!(proxy.metric("store_pending"), 1);
    }
    assert!(recalled(SIGNS_5_3_3));
    assert_eq!(proxy.metric("store_pending"), 0);
}

#[test]
fn what_changes_on_its_way_is_signed_by_the_proxy_for_those_who_may_send_it() {
    let _turn = harness::take();
    let cluster = Cluster::checking("4.7.1", ACCOUNTS);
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
    let proxy = ProxyProcess::start_with(&cluster.namesrv, &flags);
    let java = Driver::start(&cluster.scratch(), SIGNS);
    let producer = Producer::start(&java, &proxy.namesrv);
    producer.must_send(&Send::new("Signed", "plain"));
    let consumer = Consumer::start(&java, &proxy.namesrv, "Signed");

    let kinds = [("setDelayTimeLevel", "1"), ("TIMER_DELAY_MS", "1200"), ("TIMER_DELAY_SEC", "1")];
    let sends = kinds.map(|(kind, value)| Send::new("Signed", kind).asking(kind, value));
    for send in &sends {
        assert_held(&producer.must_send(send), &proxy);
    }
    let timed = |topic: &str| {
        Send::new(topic, "timed").asking("__STARTDELIVERTIME", &(now_ms() + 1_000).to_string())
    };
    assert_held(&producer.must_send(&timed("Signed")), &proxy);
    let messages = consumer.messages(5, GRACE);
    for (kind, _) in kinds {
        find(&messages, kind);
    }

    by_go(&proxy, "6f1c0a0e5d7b4f0f").expect("all Go sends are accepted");
    let messages = consumer.messages(11, GRACE);
    let transactions = ["go transaction", "go transaction with a level"];
    for body in ["go level", "go time", "go batch 1", "go batch 2"].into_iter().chain(transactions)
    {
        find(&messages, body);
    }
    let accepted = proxy.metric("store_accepted_total");
    let outcome = by_go(&proxy, "0000000000000000").expect_err("a wrong secret is rejected");
    assert!(outcome.contains("signature"), "{outcome}");

    let forbidden = producer.send(&timed("Forbidden"));
    assert!(!forbidden.ok, "{forbidden:?}");
    let wrong = Driver::start(&cluster.scratch(), SIGNS_WRONGLY);
    let wrong = Producer::start(&wrong, &proxy.namesrv);
    for send in [timed("Signed"), Send::new("Signed", "x").asking("setDelayTimeLevel", "1")] {
        let sent = wrong.send(&send);
        assert!(!sent.ok, "{sent:?}");
    }
    assert_eq!(proxy.metric("store_accepted_total"), accepted);
}

/// Runs the Go driver, which exits at its first failure. `Err` contains its stderr.
fn by_go(proxy: &ProxyProcess, secret: &str) -> Result<(), String> {
    let output = Command::new(from_env("ROCKETMQ_TIMER_PROXY_TEST_GO"))
        .args([&proxy.namesrv, "Signed", "1000"])
        .envs([("ACCESS_KEY", "shop-orders"), ("SECRET_KEY", secret)])
        .output()
        .expect("the Go client starts");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(said) }
}
