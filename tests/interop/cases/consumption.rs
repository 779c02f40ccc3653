//! What a stock broker tells about the consumers of a delivered message, and of a series' run.

use serde_json::{Value, json};

use crate::child_guard::poll_until;
use crate::cluster::{Cluster, StockOptions, exchange};
use crate::driver::{Consumer, Send};
use crate::harness::{Harness, RECEIVE_TIMEOUT};
use crate::process::ProxyProcess;

const UPDATE_CONSUMER_OFFSET: u16 = 15;
const ROCKSDB_INDEX: &str =
    "indexRocksDBEnable=true\nindexFileReadEnable=false\nindexFileWriteEnable=false\n";
const SHORT_LEVELS: &str = "messageDelayLevel=1s 1s 1s 1s 1s 1s 1s 1s\n";

/// The group's part of what `find` prints about the latest delivery, or null.
fn report(proxy: &ProxyProcess, word: &str, group: &str) -> Value {
    let found: Value = serde_json::from_str(&proxy.run(&["find", word, "--json"]).stdout).unwrap();
    let mut groups =
        found["consumption"]["deliveries"][0]["groups"].as_array().into_iter().flatten();
    groups.find(|it| it["group"] == group).cloned().unwrap_or_default()
}

#[test]
fn find_shows_each_group_of_a_message_and_of_a_run() {
    let harness = crate::harness::lock();
    let (proxy, topic) = (harness.proxy(), harness.topic("Consumed", 1));
    let start =
        |options: Value| Consumer::start_with(&harness.driver, &proxy.namesrv, &topic, &options);
    let working = start(json!({}));
    let failing = start(json!({"maxRetries": 0}));
    let broadcasting = start(json!({"broadcast": true}));
    let producer = harness.producer(&proxy.namesrv);
    for body in ["first", "second"] {
        producer.must_send(&Send::new(&topic, body));
    }
    // A group that has stopped after the first message.
    let stopped = format!("stopped-{topic}");
    let fields =
        json!({"consumerGroup": stopped, "topic": topic, "queueId": "0", "commitOffset": "1"});
    exchange(&harness.cluster.broker(), UPDATE_CONSUMER_OFFSET, &fields.to_string()).unwrap();
    let delayed = Send::new(&topic, "delayed").property("TIMER_DELAY_MS", 500);
    let key = producer.must_send(&delayed).uniq_key.unwrap();
    working.messages(3, RECEIVE_TIMEOUT);
    let series = Send::new(&topic, "run").property("SCHEDULE_NAME", "nightly");
    producer
        .must_send(&series.property("SCHEDULE_MODE", "repeat").property("SCHEDULE_REPEAT", "1d"));
    assert!(proxy.run(&["run", &topic, "--name", "nightly"]).succeeded());
    working.messages(4, RECEIVE_TIMEOUT);

    for (word, earlier_messages) in [(key.as_str(), 1), ("nightly", 2)] {
        for (consumer, dead_letter) in [(&working, "no"), (&failing, "yes")] {
            let group = consumer.group();
            let is_final = || {
                let report = report(&proxy, word, &group);
                (report["passed"] == "yes" && report["deadLetter"] == dead_letter).then_some(())
            };
            let describe = || format!("{group} to pass {word}: {}", report(&proxy, word, &group));
            poll_until(RECEIVE_TIMEOUT, describe, is_final);
        }
        let expected = json!({
            "group": stopped, "passed": "no", "committedOffset": 1, "lag": 3,
            "earlierMessages": earlier_messages, "offline": true, "deadLetter": "no",
        });
        assert_eq!(report(&proxy, word, &stopped), expected);
        let unknown = report(&proxy, word, &broadcasting.group());
        assert_eq!(unknown["passedUnknown"]["cause"], "broadcasting", "{unknown}");
    }
}

/// That index returns the oldest matches, so the last retry is not in its first response.
#[test]
fn find_shows_the_dead_letter_and_the_last_retry_with_the_rocksdb_index() {
    let mut options = StockOptions::new("5.5.1_broker");
    options.settings += ROCKSDB_INDEX;
    options.settings += SHORT_LEVELS;
    let harness = Harness::new(Cluster::start_with(&options));
    let (proxy, topic) = (harness.proxy(), harness.topic("Indexed", 1));
    let options = json!({"maxRetries": 4});
    let failing = Consumer::start_with(&harness.driver, &proxy.namesrv, &topic, &options);
    let delayed = Send::new(&topic, "delayed").property("TIMER_DELAY_MS", 500);
    let key = harness.producer(&proxy.namesrv).must_send(&delayed).uniq_key.unwrap();
    failing.messages(5, RECEIVE_TIMEOUT);

    let group = failing.group();
    let is_dead = || Some(report(&proxy, &key, &group)).filter(|it| it["deadLetter"] == "yes");
    let describe = || format!("a dead letter in {}", report(&proxy, &key, &group));
    assert_eq!(poll_until(RECEIVE_TIMEOUT, describe, is_dead)["retries"], 4);
}
