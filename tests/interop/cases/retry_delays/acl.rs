//! With ACL, a retry is held only if the proxy can authorize the consumer and sign the retry.

use std::collections::BTreeMap;
use std::fs;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::group::{Group, Language};
use super::{DELAYS, MAX_RETRIES, check_held_retries, held_retries, start_harness};
use crate::cluster::{StockOptions, exchange};
use crate::driver::{Client, Send};
use crate::harness::Harness;
use crate::process::ProxyProcess;
use crate::proxy::start_proxy;

const SECRET: &str = "6f1c0a0e5d7b4f0f";
const ACCOUNTS: &str = "
accounts:
  - accessKey: operator
    secretKey: 6f1c0a0e5d7b4f0f
    admin: true
    defaultTopicPerm: PUB|SUB
    defaultGroupPerm: PUB|SUB
  - accessKey: consumer
    secretKey: 6f1c0a0e5d7b4f0f
    defaultTopicPerm: PUB|SUB
    defaultGroupPerm: SUB
  - accessKey: without-group
    secretKey: 6f1c0a0e5d7b4f0f
    defaultTopicPerm: PUB|SUB
    defaultGroupPerm: DENY
  - accessKey: timer-proxy
    secretKey: 6f1c0a0e5d7b4f0f
    defaultTopicPerm: PUB
    defaultGroupPerm: PUB|SUB
";
const OPERATOR: Client = Client {
    version: "4.9.7",
    flags: &["-Ddriver.accessKey=operator", "-Ddriver.secretKey=6f1c0a0e5d7b4f0f"],
};
const CONSUMER: [&str; 2] = ["consumer", SECRET];
const CONSUMER_SEND_MSG_BACK: u16 = 36;

pub(super) fn check_acl(broker: &str) {
    let options = StockOptions::new(broker).with_acl(ACCOUNTS);
    let harness = start_harness(options, OPERATOR);
    let start = |account| start_with_rules(&harness, account);
    check_denials(&harness, &start(Some("timer-proxy")));
    let without_rules = start_proxy(&harness.cluster.namesrv, &DELAYS);
    check_relayed(&harness, &[without_rules, start(None), start(Some("without-group"))]);
    check_held_retries(&harness, &start(Some("timer-proxy")), broker, Some(CONSUMER));
}

/// The broker imports the accounts from `plain_acl.yml`.
pub(super) fn check_acl_2(broker: &str) {
    let mut options = StockOptions::new(broker).with_acl(ACCOUNTS);
    options.settings += "migrateAuthFromV1Enabled=true\n";
    for (step, class) in [("authentication", "Authentication"), ("authorization", "Authorization")]
    {
        let package = format!("org.apache.rocketmq.auth.{step}.provider");
        options.settings += &format!(
            "{step}Enabled=true\n{step}Provider={package}.Default{class}Provider\n\
             {step}MetadataProvider={package}.Local{class}MetadataProvider\n"
        );
    }
    let harness = start_harness(options, OPERATOR);
    check_relayed(&harness, &[start_with_rules(&harness, Some("timer-proxy"))]);
}

fn start_with_rules(harness: &Harness, account: Option<&str>) -> ProxyProcess {
    let dir = harness.cluster.scratch().display().to_string();
    let secret_file = format!("{dir}/secret");
    fs::write(format!("{dir}/plain_acl.yml"), ACCOUNTS).unwrap();
    fs::write(&secret_file, SECRET).unwrap();
    let mut flags = [&DELAYS[..], &["--acl", "file", "--acl-dir", &dir]].concat();
    if let Some(key) = account {
        flags.extend(["--access-key", key, "--secret-key-file", &secret_file]);
    }
    start_proxy(&harness.cluster.namesrv, &flags)
}

/// The broker retries the message, and each proxy counts that.
fn check_relayed(harness: &Harness, proxies: &[ProxyProcess]) {
    let topic = harness.topic("Relayed", 1);
    let sent = harness.producer(&harness.cluster.namesrv).must_send(&Send::new(&topic, "body"));
    let originals = [("plain".to_owned(), sent.uniq_key.unwrap())];
    for (number, proxy) in proxies.iter().enumerate() {
        let group = Group::create(harness, "", "held");
        let consumer =
            group.start_consumer(harness, Language::Java, &proxy.namesrv, &topic, Some(CONSUMER));
        let history = group.histories(harness, &consumer, &originals).remove(0);
        let levels = history.attempts[1..].iter().map(|it| it.properties.get("DELAY").cloned());
        assert_eq!(Vec::from_iter(levels.flatten()), ["3", "4", "5"], "proxy {number}");
        assert_eq!(held_retries(proxy), 0, "proxy {number}");
        let relayed = proxy.metric("intercept_relayed_retries_total");
        assert!(relayed >= MAX_RETRIES as u64, "proxy {number}: {relayed}");
    }
}

/// A stock consumer without the group's permission receives nothing, so these are raw requests.
fn check_denials(harness: &Harness, proxy: &ProxyProcess) {
    let (topic, group) = (harness.topic("Denied", 1), Group::create(harness, "", "held"));
    let producer = harness.producer(&proxy.namesrv);
    let offset = producer.must_send(&Send::new(&topic, "body")).result().offset_id.offset;
    let held = producer.must_send(&Send::new(&topic, "body").property("TIMER_DELAY_SEC", 3_600));
    let proxy_address = &held.result().offset_id.address;
    let send_back = |address: &str, [key, secret]: [&str; 2]| {
        let offset = offset.to_string();
        let fields = [
            ("AccessKey", key),
            ("group", &group.name),
            ("offset", &offset),
            ("delayLevel", "0"),
            ("maxReconsumeTimes", "16"),
            ("originTopic", &topic),
            ("unitMode", "false"),
        ];
        let fields = signed(fields.into(), secret);
        let (header, _) = exchange(address, CONSUMER_SEND_MSG_BACK, &fields).expect("a response");
        (header["code"].as_i64(), header["remark"].as_str().map(str::to_owned))
    };
    for account in [["without-group", SECRET], ["consumer", "wrong-secret"], ["unknown", SECRET]] {
        let direct = send_back(&harness.cluster.broker(), account);
        assert_ne!(direct.0, Some(0), "{account:?}");
        assert_eq!(send_back(proxy_address, account), direct, "{account:?}");
    }
    assert_eq!(held_retries(proxy), 0);
    assert_eq!(send_back(proxy_address, CONSUMER), (Some(0), None));
    assert_eq!(held_retries(proxy), 1);
}

/// The fields as JSON, with a signature of their values in the order of their names.
fn signed(fields: BTreeMap<&str, &str>, secret: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    let signature = hmac::sign(&key, String::from_iter(fields.values().copied()).as_bytes());
    let mut fields = json!(fields);
    fields["Signature"] = json!(BASE64_STANDARD.encode(signature));
    fields.to_string()
}
