//! With ACL 2.0, each request that the proxy answers itself needs the permission that the broker
//! requires for it. The broker caches its decisions by connection and user.

use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{BROKER_NAME, exchange_with_body, route};
use crate::combination::Combination;
use crate::fixture::{Fixture, Java};
use crate::proxy::Proxy;
use crate::stock::{MASTER, Plan, Stock};
use crate::timeout;
use crate::wire::response::{FORBIDDEN, OK};
use crate::wire::{COMMIT, Packet, RESPONSE, Socket, request};

const TOPIC: &str = "Orders";
const GROUP: &str = "readers";
const RETRY_TOPIC: &str = "%RETRY%readers";
const CREATE_USER: u16 = 3_001;
const CREATE_ACL: u16 = 3_006;
const CONSUME_DIRECTLY: i32 = 309;
const VERSION: i32 = 479;
const PAUSE_MS: i64 = 1_600;

/// An access key and the secret that it signs with.
type User = (&'static str, &'static str);

const SECRET: &str = "right-secret";
const OWNER: User = ("owner-key", SECRET);
/// Each key with its actions on the topic and on the group.
const ACCOUNTS: [(&str, &[&str], &[&str]); 6] = [
    (OWNER.0, &["Pub", "Sub", "Get"], &["Sub"]),
    ("publisher-key", &["Pub"], &[]),
    ("subscriber-key", &["Sub"], &[]),
    ("reader-key", &["Get"], &[]),
    ("consumer-key", &[], &["Sub"]),
    ("other-key", &[], &[]),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Send,
    SendToRetryTopic,
    CancellingSend,
    Commit,
    Recall,
    View,
    Query,
    ConsumeDirectly,
}

const WITH_ACCOUNT: [Case; 4] =
    [Case::Send, Case::SendToRetryTopic, Case::CancellingSend, Case::Commit];
const IN_EVERY_MODE: [Case; 4] = [Case::Recall, Case::View, Case::Query, Case::ConsumeDirectly];

/// Sends a request on a new connection.
fn call(address: &str, (key, secret): User, mut request: Packet) -> Packet {
    request.ext.insert("AccessKey".into(), key.into());
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    let content =
        [request.ext.values().cloned().collect::<String>().as_bytes(), &request.body].concat();
    request.ext.insert("Signature".into(), BASE64_STANDARD.encode(hmac::sign(&key, &content)));
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(timeout())).unwrap();
    let socket = Socket::new(stream, VERSION);
    socket.write(&request);
    socket.packets().find(|it| it.flag & RESPONSE != 0).expect("a response")
}

/// A delayed send, and its unique key.
fn send(topic: &str, is_half: bool, properties: &str) -> (Packet, String) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let key = format!("{:032X}", NEXT.fetch_add(1, Ordering::Relaxed));
    let due_ms = now_ms() + 3_600_000;
    let mut properties = format!(
        "{properties}UNIQ_KEY\u{1}{key}\u{2}KEYS\u{1}k\u{2}__STARTDELIVERTIME\u{1}{due_ms}\u{2}"
    );
    if is_half {
        properties += &format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}");
    }
    let (flags, born_ms) = (if is_half { "4" } else { "0" }, now_ms().to_string());
    let fields = [GROUP, topic, "TBW102", "1", "0", flags, &born_ms, "0", &properties, "0"];
    let ext: Vec<_> =
        ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"].into_iter().zip(fields).collect();
    (Packet::new(request::SEND, &ext).with_body("body"), key)
}

/// A request of this kind for a new message that the owner has sent to `address`.
fn prepare(case: Case, address: &str) -> Packet {
    let (message, key) = send(TOPIC, case == Case::Commit, "");
    let sent = call(address, OWNER, message);
    assert_eq!(sent.code, OK, "{sent:?}");
    let id = sent.get("msgId");
    let offset = i64::from_str_radix(&id[id.len() - 16..], 16).unwrap().to_string();
    let with_topic =
        |code, ext: &[(&str, &str)]| Packet::new(code, &[ext, &[("topic", TOPIC)]].concat());
    match case {
        Case::Send => send(TOPIC, false, "").0,
        Case::SendToRetryTopic => send(RETRY_TOPIC, false, "").0,
        Case::CancellingSend => send(TOPIC, false, &format!("TIMER_DEL_UNIQKEY\u{1}{key}\u{2}")).0,
        Case::Commit => with_topic(
            request::END_TRANSACTION,
            &[
                ("producerGroup", GROUP),
                ("commitLogOffset", &offset),
                ("tranStateTableOffset", sent.get("queueOffset")),
                ("commitOrRollback", COMMIT),
                ("msgId", &key),
            ],
        ),
        Case::Recall => with_topic(
            request::RECALL,
            &[("producerGroup", GROUP), ("recallHandle", sent.get("recallHandle"))],
        ),
        Case::View => with_topic(request::VIEW, &[("offset", &offset)]),
        Case::Query => with_topic(
            request::QUERY,
            &[
                ("key", "k"),
                ("maxNum", "1"),
                ("beginTimestamp", "0"),
                ("endTimestamp", "9999999999999"),
            ],
        ),
        Case::ConsumeDirectly => with_topic(
            CONSUME_DIRECTLY,
            &[("consumerGroup", GROUP), ("clientId", "none"), ("msgId", id)],
        ),
    }
}

fn create_accounts(broker: &str) {
    let create = |code, fields: Value, body: Value| {
        let response =
            exchange_with_body(broker, code, &fields.to_string(), body.to_string().as_bytes());
        assert_eq!(response.as_ref().unwrap().0["code"], 0, "{response:?}");
    };
    for (key, on_topic, on_group) in ACCOUNTS {
        let user = json!({"username": key, "password": SECRET, "userType": "Normal"});
        create(CREATE_USER, json!({"username": key}), user);
        let entries: Vec<_> = [("Topic:Orders", on_topic), ("Group:readers", on_group), ("Topic:Other", &["Pub"])]
            .into_iter()
            .filter(|(_, actions)| !actions.is_empty())
            .map(|(resource, actions)| json!({"resource": resource, "actions": actions, "decision": "Allow"}))
            .collect();
        let subject = format!("User:{key}");
        let acl =
            json!({"subject": subject, "policies": [{"policyType": "Custom", "entries": entries}]});
        create(CREATE_ACL, json!({"subject": subject}), acl);
    }
}

/// The proxy's files allow everything, so that the broker decides.
fn accounts_for_proxy(stock: &str) -> String {
    let account = |(key, ..): (&str, _, _)| {
        format!(
            "  - accessKey: {key}\n    secretKey: {SECRET}\n    defaultTopicPerm: PUB|SUB\n    \
             defaultGroupPerm: PUB|SUB\n"
        )
    };
    stock.replace("readers=SUB", "readers=PUB|SUB") + &ACCOUNTS.map(account).concat()
}

fn broker_port(proxy: &Proxy) -> String {
    let find = || {
        let body = route(proxy.namesrv(), TOPIC)?;
        let start = body.find("127.0.0.1:")?;
        Some(body[start..].split('"').next()?.to_owned())
    };
    poll_until(timeout(), || "a route".into(), find)
}

#[test]
fn the_proxy_requires_what_the_broker_requires() {
    let codes = format!("{CREATE_USER},{CREATE_ACL}");
    let mut settings = format!(
        "authenticationWhitelist={codes}\nauthorizationWhitelist={codes}\nrecallMessageEnable=true\n"
    );
    for (step, class) in [("authentication", "Authentication"), ("authorization", "Authorization")]
    {
        settings += &format!(
            "{step}Strategy=org.apache.rocketmq.auth.{step}.strategy.Stateful{class}Strategy\n"
        );
    }
    let plan = Plan {
        combination: Combination::named("5.3.3:acl"),
        topics: &[(TOPIC, 1)],
        name: BROKER_NAME,
        settings: &settings,
    };
    let java = Java::start();
    let fixture = Fixture::start(&java, plan);
    let stock = &fixture.stock;
    create_accounts(&stock.broker());
    let accounts = accounts_for_proxy(stock.accounts.as_ref().unwrap());
    let proxies = [
        Proxy::start(&stock.namesrv, Some(&accounts), &[]),
        Proxy::start(&stock.namesrv, None, &["--acl=probe"]),
    ];
    let [with_account, without] = proxies.each_ref().map(broker_port);

    // The wrong secret follows a correct request of that user.
    let users =
        ACCOUNTS.map(|(key, ..)| (key, SECRET)).into_iter().chain([(OWNER.0, "wrong-secret")]);
    let cases = WITH_ACCOUNT.map(|it| (it, &with_account)).into_iter();
    let cases =
        cases.chain(IN_EVERY_MODE.into_iter().flat_map(|it| [(it, &with_account), (it, &without)]));
    let mut differences = Vec::new();
    for (case, proxy) in cases {
        let mut verdicts = Vec::new();
        for user in users.clone() {
            let [direct, relayed] =
                [&stock.broker(), proxy].map(|at| call(at, user, prepare(case, at)));
            // The proxy's files reject a wrong secret as ACL 1.0 does.
            let is_denied = relayed.code == FORBIDDEN || relayed.remark.contains("AclException");
            verdicts.push(is_denied);
            if (direct.code == FORBIDDEN) != is_denied || relayed.code == 2 {
                differences
                    .push(format!("{case:?} by {user:?} at {proxy}: {direct:?}, but {relayed:?}"));
            }
        }
        if !verdicts.contains(&true) || !verdicts.contains(&false) {
            differences.push(format!("{case:?} at {proxy} has the same result for every user"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");

    let wrong = call(&without, (OWNER.0, "wrong-secret"), send(TOPIC, false, "").0);
    assert_eq!(wrong.code, FORBIDDEN, "deliveries share a connection: {wrong:?}");

    assert_send_outlasts_pause(stock, &proxies[0]);
}

/// A plain send would succeed, because clients wait for 3 s.
fn assert_send_outlasts_pause(stock: &Stock, proxy: &Proxy) {
    proxy.use_short_timeouts();
    let port = broker_port(proxy);
    let hold = || call(&port, OWNER, send(TOPIC, false, "").0);
    poll_until(timeout(), || format!("{:?}", hold()), || (hold().code == OK).then_some(()));
    stock.brokers[MASTER].signal("STOP");
    let end_ms = now_ms() + PAUSE_MS;
    let response = std::thread::scope(|scope| {
        let held = scope.spawn(hold);
        poll_until(timeout(), || "the clock".into(), || (now_ms() >= end_ms).then_some(()));
        stock.brokers[MASTER].signal("CONT");
        held.join().unwrap()
    });
    assert_eq!(response.code, OK, "{response:?}");
}
