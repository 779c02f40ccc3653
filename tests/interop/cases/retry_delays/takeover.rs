//! Held retries and the use of a quota move to the standby.

use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;
use test_support::wire::{Packet, Socket, request};

use super::group::{Group, Language};
use super::held_retries;
use crate::child_guard::poll_until;
use crate::cluster::from_env;
use crate::driver::Send;
use crate::harness::{Harness, RECEIVE_TIMEOUT, assert_held};
use crate::pair::{pending, start_pair};
use crate::process::ProxyProcess;

const FLAGS: [&str; 4] = ["--retry-delays", "held-*=1h 2h", "--max-pending", "Limited-*=2"];

#[test]
fn retries_and_quotas_survive_a_takeover() {
    let harness = Harness::start("4.9.7");
    let (topic, limited) = (harness.topic("Failing", 1), harness.topic("Limited", 1));
    let groups = [Language::Go, Language::Java].map(|it| (it, Group::create(&harness, "", "held")));
    let ([mut owner, mut standby], _ports) = start_pair(&harness, |it| it.flags(&FLAGS));
    let start_consumer = |at: usize, proxy: &ProxyProcess| {
        let (language, group) = &groups[at];
        group.start_consumer(&harness, *language, &proxy.namesrv, &topic, None)
    };

    let original = harness.producer(&harness.cluster.namesrv).must_send(&Send::new(&topic, "body"));
    let key = original.uniq_key.unwrap();
    // Both proxies route Go clients to the same one, which is the one to kill.
    // They agree once each one serves, and so gives Java its own address, and knows that of its peer.
    for (language, are_equal) in [("JAVA", false), ("GO", true)] {
        let of = |proxy| route_for(language, proxy, &topic);
        let is_settled = || ((of(&owner)? == of(&standby)?) == are_equal).then_some(());
        poll_until(RECEIVE_TIMEOUT, || format!("the routes for {language}"), is_settled);
    }
    let go_consumer = start_consumer(0, &owner);
    let holder = || [&owner, &standby].iter().position(|it| held_retries(it) > 0);
    if poll_until(RECEIVE_TIMEOUT, || "a held retry".into(), holder) == 1 {
        std::mem::swap(&mut owner, &mut standby);
    }
    let consumers = [go_consumer, start_consumer(1, &owner)];
    let producer = harness.producer(&owner.namesrv);
    let retries = groups.each_ref().map(|(_, group)| await_retry(&owner, group, &key, 1));
    for _ in 0..2 {
        assert_held(&producer.must_send(&delayed(&limited)), &owner);
    }
    assert_full(&harness, &owner, &limited, 2);
    drop((producer, consumers));

    owner.kill();
    let is_loaded = || {
        (standby.metric("journal_owned") == 2 && standby.metric("store_pending") >= 4).then_some(())
    };
    poll_until(RECEIVE_TIMEOUT, || "the takeover".into(), is_loaded);
    // The standby now has the quotas of both proxies.
    let producer = harness.producer(&standby.namesrv);
    for _ in 0..2 {
        assert_held(&producer.must_send(&delayed(&limited)), &standby);
    }
    assert_full(&harness, &standby, &limited, 4);
    assert_held(&producer.must_send(&delayed(&topic)), &standby);
    deliver_now(&standby, &pending(&standby, &limited)[0]);
    let has_room = || (pending(&standby, &limited).len() == 3).then_some(());
    poll_until(RECEIVE_TIMEOUT, || "a delivery".into(), has_room);
    let send = || Some(producer.send(&delayed(&limited))).filter(|sent| sent.ok);
    assert_held(&poll_until(RECEIVE_TIMEOUT, || "room in the quota".into(), send), &standby);

    for ((_, group), before) in groups.iter().zip(&retries) {
        let retry = await_retry(&standby, group, &key, 1);
        assert_eq!(retry["dueMs"], before["dueMs"]);
        assert_eq!(harness.stored_count(&group.retry_topic(), 1), 0);
        deliver_now(&standby, &retry);
    }
    for ((language, group), consumer) in
        groups.iter().zip([0, 1].map(|at| start_consumer(at, &standby)))
    {
        await_retry(&standby, group, &key, 2);
        let retry = consumer.attempts(&key).into_iter().find(|it| it.reconsume_times == 1);
        assert_eq!(retry.map(|it| it.topic), Some(topic.clone()), "{language:?}");
    }
}

fn route_for(language: &'static str, proxy: &ProxyProcess, topic: &str) -> Option<Vec<u8>> {
    let socket = Socket::new(TcpStream::connect(&proxy.namesrv).ok()?, 317);
    let query = Packet::new(request::ROUTE, &[("topic", topic)]);
    socket.write(&Packet { language: Some(language), ..query });
    socket.packets().next().filter(|it| it.code == 0).map(|it| it.body.to_vec())
}

fn delayed(topic: &str) -> Send {
    Send::new(topic, "delayed").property("TIMER_DELAY_SEC", 3_600)
}

fn await_retry(proxy: &ProxyProcess, group: &Group, key: &str, count: usize) -> Value {
    let (topic, key) = (group.retry_topic(), format!("{key}-retry-{count}"));
    let find = || pending(proxy, &topic).into_iter().find(|it| it["uniqueKey"] == key);
    poll_until(RECEIVE_TIMEOUT, || format!("{key} in {:?}", pending(proxy, &topic)), find)
}

fn deliver_now(proxy: &ProxyProcess, timer: &Value) {
    let path = format!("/api/v1/timers/{}", timer["id"].as_str().unwrap());
    proxy.expect_ok("PATCH", &path, r#"{"due": "0s"}"#);
}

/// Both clients show the topic and the flag to the application.
fn assert_full(harness: &Harness, proxy: &ProxyProcess, topic: &str, limit: usize) {
    let java = harness.producer(&proxy.namesrv).send(&delayed(topic));
    assert_eq!(java.code, Some(2), "{java:?}");
    let mut go = Command::new(from_env("ROCKETMQ_TIMER_PROXY_TEST_GO"));
    let go = go.args([&proxy.namesrv, topic, "3600000"]).output().expect("the Go client starts");
    for error in [java.text.unwrap(), String::from_utf8_lossy(&go.stderr).into_owned()] {
        assert!(error.contains(topic) && error.contains("--max-pending"), "{error}");
    }
    assert_eq!(pending(proxy, topic).len(), limit);
}
