//! The proxy follows each broker's release and settings.

use std::sync::{Arc, Mutex};

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::harness::{
    Proxy, START, TestClock, cluster_body, hold_all, is_from_proxy, namesrv_for, oneway, until,
};
use super::transactions::half;
use crate::support::client::send_v2;
use crate::support::peer::{Act, GET_BROKER_CONFIG, ReceivedRequest, Reply, ScriptedPeer};

const V4_2_0: i32 = 252;
const V4_7_1: i32 = 355;
const V4_9_7: i32 = 407;
const ROLLED_BACK: &str = "12";
const DAY_MS: i64 = 86_400_000;

struct BrokerState {
    version: i32,
    config: String,
    /// How often the configuration was changed at run time.
    changes: u32,
    /// The size limit in effect.
    max_body: usize,
    is_busy: bool,
    is_silent: bool,
    /// A broker that has identified itself gets no clients while it is silent.
    has_fingerprint: bool,
    has_acl: bool,
}

struct Broker {
    state: Arc<Mutex<BrokerState>>,
    peer: ScriptedPeer,
}

impl Broker {
    async fn start(version: i32, config: &str) -> Self {
        let config = format!("enableDLegerCommitLog=false\n{config}");
        let state = BrokerState {
            version,
            config,
            changes: 0,
            max_body: usize::MAX,
            is_busy: false,
            is_silent: false,
            has_fingerprint: true,
            has_acl: false,
        };
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        let peer = ScriptedPeer::start(move |seen| shared.lock().unwrap().handle(seen)).await;
        Self { state, peer }
    }

    fn change_config(&self, line: &str) {
        let mut state = self.state.lock().unwrap();
        state.config = format!("{line}\n{}", state.config);
        state.changes += 1;
    }

    /// Closes all connections, and waits for a request on a new one.
    async fn reconnect(&self) {
        let accepted = self.peer.log().accepted;
        self.peer.close_all();
        let is_asked = |seen: &ReceivedRequest| {
            seen.connection >= accepted && seen.code() == GET_BROKER_CONFIG
        };
        self.peer.until("a new connection", |log| log.own_requests.iter().any(is_asked)).await;
    }

    fn probes(&self) -> usize {
        self.peer.requests_of(310).iter().filter(|seen| seen.ext("f") == ROLLED_BACK).count()
    }
}

impl BrokerState {
    fn handle(&self, seen: &ReceivedRequest) -> Act {
        let reply = match seen.code() {
            _ if self.is_silent => return Act::Never,
            _ if self.has_acl && seen.request.header.ext.get("Signature").is_none() => {
                Reply::code(1).remark("org.apache.rocketmq.acl.common.AclException")
            }
            GET_BROKER_CONFIG if !self.has_fingerprint => Reply::body(self.config.clone()),
            GET_BROKER_CONFIG => {
                let data_version = format!(r#"{{"counter":{},"timestamp":1}}"#, self.changes);
                Reply::body(self.config.clone()).with("version", &data_version)
            }
            310 if seen.ext("b") == "%RETRY%unknown" => {
                Reply::code(26).remark("subscription group not exist, unknown")
            }
            310 if self.is_busy => Reply::code(1).remark("[PC_SYNCHRONIZED]broker busy"),
            310 if seen.request.body.len() > self.max_body || seen.ext("i").len() > 32_767 => {
                Reply::code(13).remark("the message is illegal, maybe msg body")
            }
            310 => Reply::stored(0, 0),
            _ => Reply::code(0),
        };
        let mut response = reply.to(&seen.request);
        response.header.version = self.version;
        Act::Raw(response.encode())
    }
}

fn with_level(level: u32) -> Command {
    send_v2("Orders", 0, &format!("DELAY\u{1}{level}"), "x")
}

fn with_body(bytes: usize) -> Command {
    send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}5", "x".repeat(bytes))
}

async fn response_to(proxy: &Proxy, send: Command) -> (i32, String) {
    let header = proxy.client().await.call(send, 1).await.header;
    (header.code, String::from_utf8(header.remark.unwrap_or_default().to_vec()).unwrap())
}

async fn warnings(proxy: &Proxy) -> String {
    let (_, status) = proxy.json("/api/v1/status").await;
    let warnings = status["warnings"].as_array().into_iter().flatten();
    warnings.filter_map(Value::as_str).collect()
}

#[tokio::test]
async fn brokers_level_table_applies_by_default() {
    let levels = format!("messageDelayLevel={}2h 1d 2d", "1s ".repeat(17));
    let broker = Broker::start(V4_9_7, &levels).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    hold_all(&mut proxy.client().await, vec![with_level(18), with_level(19)]).await;
    clock.set(START + DAY_MS - 1);
    proxy.delivered(1).await;
    clock.set(START + DAY_MS);
    proxy.delivered(2).await;
    assert_eq!(warnings(&proxy).await, "");
    let (_, config) = proxy.json("/api/v1/config").await;
    let table = format!("{}2h 1d 2d", "1s ".repeat(17));
    assert_eq!(config["brokerDelayLevels"], json!({"broker-a": table}));
    proxy.stop().await;
}

#[tokio::test]
async fn own_level_table_applies_and_the_difference_is_reported() {
    let broker = Broker::start(V4_9_7, "messageDelayLevel=1d").await;
    let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let clock = TestClock::new();
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock.clone(), |settings| {
        settings.policy.delay_levels_ms = vec![7_000];
    })
    .await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
    clock.advance(7_000);
    proxy.delivered(1).await;
    let expected = r#"attention: its messageDelayLevel is "1d", but --delay-levels is "7s""#;
    assert!(warnings(&proxy).await.contains(expected), "{}", warnings(&proxy).await);
    assert_eq!(proxy.json("/api/v1/config").await.1.get("brokerDelayLevels"), None);
    proxy.stop().await;
}

#[tokio::test]
async fn level_table_that_was_changed_at_run_time_applies_only_after_a_restart() {
    let broker = Broker::start(V4_9_7, "maxMessageSize=10000\nmessageDelayLevel=1d").await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
    broker.change_config("messageDelayLevel=1s");
    // An oversized message makes the proxy read the configuration again.
    assert_eq!(response_to(&proxy, with_body(20_000)).await.0, 13);
    assert!(warnings(&proxy).await.contains("was changed at run time"));
    for has_restarted in [false, true] {
        broker.state.lock().unwrap().changes = u32::from(!has_restarted);
        broker.reconnect().await;
        hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
    }
    clock.set(START + DAY_MS - 1);
    proxy.delivered(1).await;
    clock.set(START + DAY_MS);
    proxy.delivered(3).await;
    proxy.stop().await;
}

#[tokio::test]
async fn level_table_in_effect_survives_a_restart_of_the_proxy() {
    let broker = Broker::start(V4_9_7, "maxMessageSize=10000\nmessageDelayLevel=1d").await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.peer.address())]).await;
    let mut proxy = Proxy::start(namesrv.address(), TestClock::new()).await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
    broker.change_config("messageDelayLevel=1s");
    // An oversized message makes the proxy read the configuration again.
    assert_eq!(response_to(&proxy, with_body(20_000)).await.0, 13);
    let dir = proxy.dir();
    until("the saved table", || dir.path().join("data/broker-levels.json").exists()).await;

    for (has_broker_restarted, table) in [(false, "1d"), (true, "1s")] {
        proxy.stop().await;
        broker.state.lock().unwrap().changes = u32::from(!has_broker_restarted);
        proxy = Proxy::start_in(Arc::clone(&dir), vec![namesrv.address()], TestClock::new()).await;
        proxy.ready().await;
        hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
        let (_, config) = proxy.json("/api/v1/config").await;
        assert_eq!(config["brokerDelayLevels"], json!({"broker-a": table}));
    }
    proxy.stop().await;
}

#[tokio::test]
async fn level_table_of_an_earlier_connection_does_not_apply() {
    let broker = Broker::start(V4_9_7, "messageDelayLevel=1s").await;
    broker.state.lock().unwrap().has_fingerprint = false;
    let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
    hold_all(&mut proxy.client().await, vec![with_level(1)]).await;
    broker.state.lock().unwrap().is_silent = true;
    broker.reconnect().await;
    let (code, remark) = response_to(&proxy, with_level(1)).await;
    assert!(code == 2 && remark.contains("has not reported its delay levels"), "{code} {remark}");
    assert_eq!(response_to(&proxy, with_body(1)).await.0, 0, "other delays need no table");
    proxy.stop().await;
}

#[tokio::test]
async fn unknown_level_table_is_not_guessed() {
    let broker = Broker::start(V4_9_7, "messageDelayLevel=?").await;
    let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
    let (code, remark) = response_to(&proxy, with_level(3)).await;
    assert!(code == 13 && remark.contains("set --delay-levels"), "{code} {remark}");
    assert!(warnings(&proxy).await.contains("its messageDelayLevel is unknown"));

    let mut client = proxy.client().await;
    client.send(oneway(with_level(3)), 1).await;
    let relayed = broker.peer.until_requests(310, 1).await;
    assert_eq!(relayed[0].ext("i"), "DELAY\u{1}3", "the broker applies its own table");
    assert!(is_from_proxy(&client.call(with_body(1), 2).await), "other delays need no table");
    drop(client);
    proxy.stop().await;
}

#[tokio::test]
async fn raised_size_limit_applies_at_once_where_the_broker_applies_it() {
    let broker = Broker::start(V4_9_7, "maxMessageSize=10000").await;
    let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
    assert_eq!(response_to(&proxy, with_body(20_000)).await.0, 13);
    broker.change_config("maxMessageSize=30000");
    assert_eq!(response_to(&proxy, with_body(20_000)).await.0, 0);
    assert_eq!(broker.probes(), 0);
    proxy.stop().await;
}

#[tokio::test]
async fn size_limit_that_is_only_reported_does_not_apply() {
    let broker = Broker::start(V4_7_1, "maxMessageSize=10000").await;
    broker.state.lock().unwrap().max_body = 10_000;
    // The proxy never sees the limit that is in effect.
    broker.change_config("maxMessageSize=30000");
    let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
    let (code, remark) = response_to(&proxy, with_body(20_000)).await;
    assert!(code == 13 && remark.contains("after the broker restarts"), "{code} {remark}");
    for bytes in [9_000, 9_000, 5_000, 10] {
        assert_eq!(response_to(&proxy, with_body(bytes)).await.0, 0);
    }
    assert_eq!(broker.probes(), 2, "a size that fits is remembered");

    broker.state.lock().unwrap().is_busy = true;
    assert_eq!(response_to(&proxy, with_body(20_000)).await.0, 2, "no verdict is no acceptance");
    proxy.stop().await;
}

#[tokio::test]
async fn size_probe_that_cannot_be_signed_is_not_sent() {
    let broker = Broker::start(V4_7_1, "maxMessageSize=10000").await;
    broker.state.lock().unwrap().has_acl = true;
    broker.change_config("brokerPermission=6");
    let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "12345678").unwrap();
    let account = ("timer-proxy".to_owned(), secret);
    let with_account = |settings: &mut Settings| {
        settings.acl.own = Some(account);
        settings.acl.probes = true;
    };
    let mut proxy =
        Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), with_account).await;
    proxy.ready().await;
    let delay = format!("__STARTDELIVERTIME\u{1}{}", START + DAY_MS);
    let mut send = send_v2("Orders", 0, &delay, "x".repeat(2_000));
    send.header.ext.set("AccessKey".into(), "shop-orders".into());
    send.header.ext.set("Signature".into(), "s".into());
    hold_all(&mut proxy.client().await, vec![send]).await;
    assert_eq!(broker.probes(), 0);
    proxy.stop().await;
}

#[tokio::test]
async fn delayed_transaction_needs_a_broker_that_is_known_to_check_back() {
    for (version, name, warning) in [
        (V4_2_0, "RocketMQ 4.2.0", ""),
        (
            999,
            "version code 999",
            "The release or settings of broker broker-a need attention: \
             version code 999 is not a supported release",
        ),
    ] {
        let broker = Broker::start(version, "").await;
        let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
        let half = send_v2("Orders", 0, "TRAN_MSG\u{1}true\u{2}TIMER_DELAY_SEC\u{1}10", "x");
        let (code, remark) = response_to(&proxy, half).await;
        assert!(code == 13 && remark.contains(name), "{code} {remark}");
        assert!(broker.peer.requests_of(310).is_empty());
        let warnings = warnings(&proxy).await;
        assert_eq!(warnings.split(" (").next(), Some(warning));
        proxy.stop().await;
    }
}

#[tokio::test]
async fn delayed_send_to_a_retry_topic_is_held_unless_it_has_a_level() {
    let broker = Broker::start(V4_9_7, "").await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.peer.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let delay = "TIMER_DELAY_SEC\u{1}8\u{2}";
    let retry = send_v2("%RETRY%g", 0, &format!("{delay}DELAY\u{1}3"), "retry");
    assert!(!is_from_proxy(&client.call(retry, 1).await));
    hold_all(&mut client, vec![send_v2("%RETRY%g", 0, delay, "delayed")]).await;
    assert_eq!(response_to(&proxy, send_v2("%RETRY%unknown", 0, delay, "x")).await.0, 26);
    assert_eq!(broker.peer.requests_of(310).len() - broker.probes(), 1);
    clock.advance(8_000);
    proxy.delivered(1).await;
    assert_eq!(broker.peer.requests_of(310).pop().unwrap().request.body, "delayed");
    drop(client);
    proxy.stop().await;
}

#[tokio::test]
async fn a_delayed_transaction_for_a_light_queue_is_rejected_if_the_broker_has_them() {
    for (config, code) in [("enableLmq=true", 13), ("enableMultiDispatch=true", 13), ("", 0)] {
        let broker = Broker::start(V4_9_7, config).await;
        let proxy = Proxy::for_broker(&broker.peer.address(), TestClock::new()).await;
        let properties = "INNER_MULTI_DISPATCH\u{1}%LMQ%a\u{2}TIMER_DELAY_SEC\u{1}5";
        let (found, remark) = response_to(&proxy, half(properties, "x")).await;
        assert_eq!((found, remark.contains("INNER_MULTI_DISPATCH")), (code, code != 0), "{remark}");
        assert_eq!(broker.peer.requests_of(310).len(), usize::from(code == 0));
        assert_eq!(response_to(&proxy, send_v2("Orders", 0, properties, "x")).await.0, 0);
        proxy.stop().await;
    }
}
