//! Every request that the proxy makes works with exactly the permissions that the manual lists.
//! The proxy logs each permission that it is denied, even if it can do without the response.

use std::process::Command;

use serde_json::Value;
use test_support::wire::{COMMIT, Packet, offset_of, request, response};

use super::site::{
    Account, GROUP, OPERATOR, RETRY_TOPIC, SECRET, Site, TOPIC, broker_port, call, exchange,
    must_call, new_unique_key, send, sign,
};
use crate::child_guard::{now_ms, poll_until};
use crate::command::Output;
use crate::harness::RECEIVE_TIMEOUT;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::start_proxy;

const CLIENT: &str = "client-key";
const PROXY: &str = "proxy-key";
/// A proxy's account that lacks the permissions on the cluster, the retries and the tools' group.
const NARROW: &str = "narrow-key";
/// The account of `migrate`.
const MOVER: &str = "mover-key";
const IN_AN_HOUR: (&str, &str) = ("TIMER_DELAY_SEC", "3600");
const KEYS: (&str, &str) = ("KEYS", "order-1");
const UPDATE_OFFSET: i32 = 15;
const ALL_TOPICS: i32 = 21;

fn accounts(release: &str) -> [Account; 4] {
    let (cluster, tools) = (("Cluster:stock", "Get"), ("Group:TOOLS_CONSUMER", "Sub"));
    let mut proxy =
        vec![("Topic:Orders", "Pub Sub Get"), ("Topic:RTP_JOURNAL_a", "Pub Sub Get"), tools];
    let mut narrow = vec![("Topic:Orders", "Pub Sub Get")];
    if release.starts_with('4') {
        proxy.extend([("Group:readers", "Pub Sub"), ("Topic:%DLQ%readers", "Sub")]);
    } else {
        proxy.extend([cluster, ("Topic:*", "List"), ("Group:readers", "Get")]);
        proxy.extend([("Topic:%DLQ%readers", "Get"), ("Topic:%RETRY%readers", "Get")]);
        narrow.push(("Group:readers", "Get"));
    }
    [
        (CLIENT, vec![("Topic:Orders", "Pub Sub Get"), ("Group:readers", "Sub")]),
        (PROXY, proxy),
        (NARROW, narrow),
        (MOVER, vec![cluster, tools, ("Topic:Orders", "Pub"), ("Topic:BenchmarkTest", "Pub Sub")]),
    ]
}

#[test]
fn the_manuals_permissions_suffice_on_4_9_7() {
    check_release("4.9.7");
}

#[test]
fn the_manuals_permissions_suffice_on_5_3_3() {
    check_release("5.3.3_broker");
}

#[test]
fn the_manuals_permissions_suffice_on_5_5_1() {
    check_release("5.5.1_broker");
}

fn check_release(release: &str) {
    let site = Site::start(release, &accounts(release), "");
    check_all_features(&site);
    check_modes_without_rules(&site);
    check_denials_are_named(&site);
}

fn check_all_features(site: &Site) {
    let mut settings = site.settings(PROXY);
    settings.flags.extend(["--journal", "--name=a", "--journal-wait=2500ms"].map(String::from));
    if !site.has_acl_2 {
        settings.set_flag("--retry-delays", "readers=1h");
    }
    let mut proxy = ProxyProcess::start(settings);
    let port = broker_port(&proxy);
    for properties in [[IN_AN_HOUR], [("DELAY", "18")]] {
        must_call(&port, CLIENT, send(TOPIC, &new_unique_key(), &properties));
    }
    check_changes_and_lookups(&port);
    commit_delayed(&port);
    assert_eq!(proxy.metric("store_pending"), 3);

    let (key, id) = deliver_and_fail(site, &proxy);
    let viewed = must_call(&port, CLIENT, view(&id));
    let has_retry = |group: &Value| group["retries"] == 1;
    let group = await_group(&proxy, &key, has_retry);
    assert!(group["passed"] == "yes" && group["deadLetter"] == "no", "{group}");
    if !site.has_acl_2 {
        send_back(&port, &viewed);
        assert_eq!(proxy.metric("store_pending"), 4);
    }
    // The proxy makes this request only for a broker that spells the name servers differently.
    must_call(&site.cluster.broker(), PROXY, Packet::new(ALL_TOPICS, &[]));
    check_commands(site, &proxy);

    let pending = proxy.metric("store_pending");
    proxy.kill();
    std::fs::remove_dir_all(&proxy.settings.data_dir).unwrap();
    proxy.start_again();
    proxy.settle();
    assert_eq!(proxy.metric("store_pending"), pending);
    if site.has_acl_2 {
        let (admin, to) = (proxy.admin.as_str(), site.cluster.namesrv.as_str());
        run_as(MOVER, &proxy.settings, &["migrate", "--admin", admin, "--to", to, "--confirm"]);
        assert_eq!(proxy.metric("store_pending"), 0);
    }
    let log = proxy.log();
    assert!(!log.contains("lacks a permission") && !log.contains("rejected"), "{log}");
}

fn check_changes_and_lookups(port: &str) {
    let held = must_call(port, CLIENT, send(TOPIC, &new_unique_key(), &[IN_AN_HOUR, KEYS]));
    look_up_and_recall(port, &held);
    for mode in ["replace", "cancel"] {
        let properties = [IN_AN_HOUR, ("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", mode)];
        must_call(port, CLIENT, send(TOPIC, &new_unique_key(), &properties));
    }
}

fn look_up_and_recall(port: &str, held: &Packet) {
    must_call(port, CLIENT, view(held.get("msgId")));
    let range = [("maxNum", "1"), ("beginTimestamp", "0"), ("endTimestamp", "9999999999999")];
    let fields = [&range[..], &[("topic", TOPIC), ("key", KEYS.1)]].concat();
    let query = Packet::new(request::QUERY, &fields);
    assert!(!must_call(port, CLIENT, query).body.is_empty());
    let fields = [("topic", TOPIC), ("recallHandle", held.get("recallHandle"))];
    must_call(port, CLIENT, Packet::new(request::RECALL, &fields));
}

fn view(id: &str) -> Packet {
    Packet::new(request::VIEW, &[("topic", TOPIC), ("offset", &offset_of(id).to_string())])
}

fn commit_delayed(port: &str) {
    let key = new_unique_key();
    let properties = [IN_AN_HOUR, ("TRAN_MSG", "true"), ("PGROUP", GROUP)];
    let half = must_call(port, CLIENT, send(TOPIC, &key, &properties));
    let offset = offset_of(half.get("msgId")).to_string();
    let fields = [
        ("topic", TOPIC),
        ("producerGroup", GROUP),
        ("commitLogOffset", &offset),
        ("tranStateTableOffset", half.get("queueOffset")),
        ("commitOrRollback", COMMIT),
        ("fromTransactionCheck", "false"),
        ("msgId", &key),
    ];
    must_call(port, CLIENT, Packet::new(request::END_TRANSACTION, &fields));
}

/// Delivers a message, which the group passes and retries. Returns its unique key and id.
fn deliver_and_fail(site: &Site, proxy: &ProxyProcess) -> (String, String) {
    let (broker, key) = (site.cluster.broker(), new_unique_key());
    let held = must_call(&broker_port(proxy), CLIENT, send(TOPIC, &key, &[IN_AN_HOUR]));
    proxy.deliver_now(held.get("msgId"));
    let is_delivered = || proxy.admin_get(&format!("/api/v1/timers/{key}")).contains("\"offset\"");
    poll_until(RECEIVE_TIMEOUT, || proxy.log(), || is_delivered().then_some(()));
    let fields = [("consumerGroup", GROUP), ("topic", TOPIC), ("queueId", "0")];
    // The broker creates the group for its first request of this kind.
    let pull = [("queueOffset", "0"), ("maxMsgNums", "1"), ("sysFlag", "0"), ("subVersion", "0")];
    let waits = [("commitOffset", "0"), ("suspendTimeoutMillis", "0")];
    call(&broker, CLIENT, Packet::new(request::PULL, &[&fields[..], &pull, &waits].concat()));
    let commit = [&fields[..], &[("commitOffset", "100")]].concat();
    must_call(&broker, CLIENT, Packet::new(UPDATE_OFFSET, &commit));
    must_call(&broker, OPERATOR, send(RETRY_TOPIC, &key, &[]));
    (key, held.get("msgId").to_owned())
}

/// The group's report about a delivered message, once it meets the condition.
fn await_group(proxy: &ProxyProcess, key: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let report = || proxy.admin_get(&format!("/api/v1/consumption?id={key}"));
    poll_until(RECEIVE_TIMEOUT, report, || {
        let report: Value = serde_json::from_str(&report()).unwrap();
        Some(report["deliveries"][0]["groups"][0].clone()).filter(&condition)
    })
}

fn send_back(port: &str, viewed: &Packet) {
    let message = test_support::wire::Record::decode_all(viewed.body.clone()).remove(0);
    let offset = message.log_offset.to_string();
    let fields = [
        ("group", GROUP),
        ("offset", &offset),
        ("delayLevel", "0"),
        ("maxReconsumeTimes", "16"),
        ("originTopic", TOPIC),
    ];
    must_call(port, CLIENT, Packet::new(request::SEND_BACK, &fields));
}

fn check_commands(site: &Site, proxy: &ProxyProcess) {
    let (settings, namesrv) = (&proxy.settings, site.cluster.namesrv.as_str());
    run_as(PROXY, settings, &["audit", TOPIC, "--namesrv", namesrv]);
    // The arguments of `serve`, without its name.
    let serve = settings.command();
    let arguments = serve.get_args().skip_while(|it| *it != "serve").skip(1);
    let checked = Output::of(Command::new(&settings.binary).arg("check").args(arguments));
    assert!(checked.succeeded() && !checked.text().contains("grant"), "{}", checked.text());
}

fn run_as(key: &str, settings: &Settings, arguments: &[&str]) {
    let secret = settings.dir.join("command-secret");
    std::fs::write(&secret, SECRET).unwrap();
    let mut command = Command::new(&settings.binary);
    command.args(arguments).args(["--access-key", key, "--secret-key-file"]).arg(secret);
    let output = Output::of(&mut command);
    assert!(output.succeeded() && !output.text().contains("grant"), "{}", output.text());
}

fn check_modes_without_rules(site: &Site) {
    let due_ms = (now_ms() + 3_600_000).to_string();
    let delayed = |key: &str| send(TOPIC, key, &[("__STARTDELIVERTIME", &due_ms), KEYS]);
    let by_default = start_proxy(&site.cluster.namesrv, &[]);
    let rejected = call(&broker_port(&by_default), CLIENT, delayed(&new_unique_key()));
    assert!(rejected.code == response::ILLEGAL && rejected.remark.contains("--acl file"));

    let probing = start_proxy(&site.cluster.namesrv, &["--acl", "probe"]);
    let (port, key) = (broker_port(&probing), new_unique_key());
    let stream = std::net::TcpStream::connect(&port).unwrap();
    let denied = exchange(stream, &sign(delayed(&key), CLIENT, "wrong-secret"));
    assert!(denied.remark.contains("signature failed"), "{denied:?}");
    let held = must_call(&port, CLIENT, delayed(&key));
    look_up_and_recall(&port, &held);
}

fn check_denials_are_named(site: &Site) {
    let proxy = ProxyProcess::start(site.settings(NARROW));
    let (key, id) = deliver_and_fail(site, &proxy);
    let (on_retries, on_tools) = match site.has_acl_2 {
        true => ("grant Get on Topic:%RETRY%readers", "grant Sub on Group:TOOLS_CONSUMER"),
        false => ("grant SUB on group:readers", "grant SUB on group:TOOLS_CONSUMER"),
    };
    let group = await_group(&proxy, &key, Value::is_object);
    assert!(group["retriesUnknown"]["detail"].to_string().contains(on_retries), "{group}");
    let viewed = call(&broker_port(&proxy), CLIENT, view(&id));
    assert!(viewed.remark.contains(on_tools), "{viewed:?}");
    let status = proxy.admin_get("/api/v1/status");
    assert!(!status.contains("account-rejected"), "{status}");
    if site.cluster.options.release.starts_with("5.5") {
        assert!(status.contains("grant Get on Cluster:stock"), "{status}");
    }
}
