//! A stock broker whose accounts have exactly the given permissions, and signed requests to it.

use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use test_support::accounts::signature;
use test_support::wire::{Packet, RESPONSE, Socket, request, response};

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{BROKER_NAME, Cluster, StockOptions, route};
use crate::harness::RECEIVE_TIMEOUT;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::proxy_settings;

pub(super) const TOPIC: &str = "Orders";
pub(super) const GROUP: &str = "readers";
pub(super) const RETRY_TOPIC: &str = "%RETRY%readers";
pub(super) const SECRET: &str = "right-secret";
pub(super) const OPERATOR: &str = "operator";
const CREATE_USER: i32 = 3_001;
const CREATE_ACL: i32 = 3_006;

/// An access key, and its actions on each resource in the terms of ACL 2.0.
pub(super) type Account = (&'static str, Vec<(&'static str, &'static str)>);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) has_acl_2: bool,
    /// The content of `plain_acl.yml`.
    rules: String,
    _turn: MutexGuard<'static, ()>,
}

impl Site {
    /// Only one runs at a time. `further_rules` ends `plain_acl.yml`.
    pub(super) fn start(release: &str, accounts: &[Account], further_rules: &str) -> Self {
        Self::start_with(release, accounts, further_rules, "aclEnable=true")
    }

    /// `settings` applies to 4.x.
    pub(super) fn start_with(
        release: &str,
        accounts: &[Account],
        further_rules: &str,
        settings: &str,
    ) -> Self {
        static TURN: Mutex<()> = Mutex::new(());
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let (has_acl_2, rules) = (release.starts_with('5'), acl_file(accounts) + further_rules);
        let options = StockOptions { accounts: Some(rules.clone()), ..StockOptions::new(release) };
        let mut cluster = Cluster::new(options);
        let settings = if has_acl_2 { acl_2_settings() } else { settings.to_owned() };
        let broker = cluster.add_broker(BROKER_NAME, &settings);
        let topics = [TOPIC, RETRY_TOPIC, "RTP_JOURNAL_a"];
        cluster.brokers[broker].write_topics(topics.map(|name| (name, 1)));
        cluster.start_brokers(&[broker]);
        let site = Self { cluster, has_acl_2, rules, _turn: turn };
        if has_acl_2 {
            accounts.iter().for_each(|account| site.create(account));
        }
        site
    }

    fn create(&self, (key, permissions): &Account) {
        let create = |code, field, body: Value| {
            let request = Packet::new(code, &[field]).with_body(body.to_string());
            must_call(&self.cluster.broker(), OPERATOR, request);
        };
        let user = json!({"username": key, "password": SECRET, "userType": "Normal"});
        create(CREATE_USER, ("username", *key), user);
        let entries = Vec::from_iter(permissions.iter().map(|(resource, actions)| {
            let actions = Vec::from_iter(actions.split(' '));
            json!({"resource": resource, "actions": actions, "decision": "Allow"})
        }));
        let (subject, policy) =
            (format!("User:{key}"), json!({"policyType": "Custom", "entries": entries}));
        create(
            CREATE_ACL,
            ("subject", &subject),
            json!({"subject": subject, "policies": [policy]}),
        );
    }

    /// For a proxy with `--acl file` and this account.
    pub(super) fn settings(&self, key: &str) -> Settings {
        let mut settings = proxy_settings(&self.cluster.namesrv);
        std::fs::write(settings.dir.join("plain_acl.yml"), &self.rules).unwrap();
        let dir = settings.dir.display().to_string();
        settings.set_flag("--acl", "file");
        settings.set_flag("--acl-dir", &dir);
        settings.set_account(key, SECRET);
        settings
    }
}

/// ACL 1.0 has no permission on a cluster, and none but PUB and SUB.
fn acl_file(accounts: &[Account]) -> String {
    let mut text = format!(
        "accounts:\n  - accessKey: {OPERATOR}\n    secretKey: {SECRET}\n    admin: true\n    \
         defaultTopicPerm: PUB|SUB\n    defaultGroupPerm: PUB|SUB\n"
    );
    for (key, permissions) in accounts {
        text += &format!("  - accessKey: {key}\n    secretKey: {SECRET}\n");
        for (list, prefix) in [("topicPerms", "Topic:"), ("groupPerms", "Group:")] {
            let entries = Vec::from_iter(permissions.iter().filter_map(|(resource, actions)| {
                let kept = Vec::from_iter(actions.split(' ').filter(|it| it.ends_with("ub")));
                let name = resource.strip_prefix(prefix).filter(|_| !kept.is_empty())?;
                Some(format!("'{name}={}'", kept.join("|").to_uppercase()))
            }));
            if !entries.is_empty() {
                text += &format!("    {list}: [{}]\n", entries.join(", "));
            }
        }
    }
    text
}

fn acl_2_settings() -> String {
    let operator = json!({"username": OPERATOR, "password": SECRET});
    let mut text = format!("initAuthenticationUser={operator}\n");
    for (step, class) in [("authentication", "Authentication"), ("authorization", "Authorization")]
    {
        let package = format!("org.apache.rocketmq.auth.{step}.provider");
        text += &format!(
            "{step}Enabled=true\n{step}Provider={package}.Default{class}Provider\n\
             {step}MetadataProvider={package}.Local{class}MetadataProvider\n"
        );
    }
    text
}

/// The proxy's port for the broker.
pub(super) fn broker_port(proxy: &ProxyProcess) -> String {
    let find = || {
        let body = route(&proxy.namesrv, TOPIC)?;
        Some(body[body.find("127.0.0.1:")?..].split('"').next()?.to_owned())
    };
    poll_until(RECEIVE_TIMEOUT, || "a route".into(), find)
}

pub(super) fn sign(mut request: Packet, key: &str, secret: &str) -> Packet {
    request.ext.insert("AccessKey".into(), key.into());
    request.ext.insert("Signature".into(), signature(&request, secret));
    request
}

pub(super) fn exchange(stream: TcpStream, request: &Packet) -> Packet {
    stream.set_read_timeout(Some(RECEIVE_TIMEOUT)).unwrap();
    let socket = Socket::new(stream, 407);
    socket.write(request);
    let response = socket.packets().find(|it| it.flag & RESPONSE != 0);
    response.unwrap_or_else(|| panic!("no response to {request:?}"))
}

/// Sends a request on a new connection.
pub(super) fn call(address: &str, key: &str, request: Packet) -> Packet {
    exchange(TcpStream::connect(address).unwrap(), &sign(request, key, SECRET))
}

#[track_caller]
pub(super) fn must_call(address: &str, key: &str, request: Packet) -> Packet {
    let response = call(address, key, request.clone());
    assert_eq!(response.code, response::OK, "{request:?}: {response:?}");
    response
}

pub(super) fn new_unique_key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    format!("{:032X}", NEXT.fetch_add(1, Ordering::Relaxed))
}

pub(super) fn send(topic: &str, unique_key: &str, properties: &[(&str, &str)]) -> Packet {
    let is_half = properties.iter().any(|(name, _)| *name == "TRAN_MSG");
    let all = properties.iter().copied().chain([("UNIQ_KEY", unique_key)]);
    let properties: String = all.map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
    let (flags, born_ms) = (if is_half { "4" } else { "0" }, now_ms().to_string());
    let values = [GROUP, topic, "TBW102", "1", "0", flags, &born_ms, "0", &properties, "0", "16"];
    let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "l"];
    Packet::new(request::SEND, &Vec::from_iter(names.into_iter().zip(values))).with_body("body")
}
