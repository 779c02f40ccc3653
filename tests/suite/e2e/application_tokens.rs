//! An application token finds, cancels and reschedules on its topics, and can do nothing else.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::timer_api::{outcomes, states};
use crate::compat::http::{Admin, Response};
use crate::model_cluster;
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::http::{Request, request};
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};

const SHOP: &str = "shop app token-of-the-shop Orders, Refunds";

struct Node {
    process: ProxyProcess,
    operator: Admin,
    shop: Admin,
    _dir: TempDir,
}

impl Node {
    fn start(cluster: &Model, shop_line: &str, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tokens");
        std::fs::write(&file, format!("{shop_line}\nann full token-of-the-operator")).unwrap();
        let mut settings =
            Settings::new(crate::BINARY, cluster.namesrv_address(), dir.path()).flags(flags);
        settings.flags.push(format!("--admin-token-file={}", file.display()));
        let process = ProxyProcess::start(settings);
        let admin = Admin::at(&process.admin);
        let operator = admin.with_header("authorization: Bearer token-of-the-operator");
        let shop = admin.with_header("authorization: bearer token-of-the-shop");
        Self { process, operator, shop, _dir: dir }
    }

    fn as_peer(&self) -> String {
        format!("--peers={}", self.process.admin)
    }

    /// Returns the id.
    async fn hold(&self, topic: &str, name: &str) -> String {
        let properties = format!(
            "UNIQ_KEY\u{1}{name}\u{2}KEYS\u{1}key-{name}\u{2}TAGS\u{1}close\u{2}TIMER_DELAY_SEC\u{1}3600"
        );
        let mut producer = Producer::connect(&self.process.namesrv).await;
        let response = producer.call(send_v2(topic, 0, &properties, "body")).await;
        String::from_utf8(response.header.ext.get("msgId").unwrap().to_vec()).unwrap()
    }

    async fn decided(&self, request: &str) -> Response {
        self.shop.call(request).await
    }

    async fn pending(&self, topic: &str) -> Vec<Value> {
        let page = self.operator.ok(&format!("GET /api/v1/timers?topic={topic}")).await.json();
        page["messages"].as_array().unwrap().clone()
    }

    async fn assert_hidden(&self, name: &str) {
        for request in [
            "GET /api/v1/timers/NAME",
            "DELETE /api/v1/timers/NAME",
            r#"PATCH /api/v1/timers/NAME {"due": "0s"}"#,
            r#"POST /api/v1/timers/NAME/reschedule {"due": "0s"}"#,
            "GET /api/v1/timers?topic=Orders&key=NAME",
            "DELETE /api/v1/timers?topic=Orders&key=NAME",
        ] {
            let response = self.decided(&request.replace("NAME", name)).await;
            assert_eq!(response.status, 404, "{request} {name}: {response:?}");
        }
        let bulk = format!("POST /api/v1/timers/cancel?topic=Orders {name}\n{name},");
        assert_eq!(self.decided(&bulk).await.body, format!("unknown {name}\nunknown {name},\n"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_other_request_is_forbidden() {
    let cluster = model_cluster::start();
    let node = Node::start(&cluster, SHOP, &[]);
    let document = node.shop.call("GET /api/v1/openapi.json").await.json();
    let mut allowed = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let request = format!("{} {}", method.to_uppercase(), path.replace("{id}", "A"));
            if !node.shop.call(&request).await.body.contains("the token shop can only") {
                allowed.push(operation["operationId"].as_str().unwrap());
            }
        }
    }
    allowed.sort_unstable();
    let expected = "cancelList cancelMessage cancelMessages changeCopies findMessage getAccess \
        getConsumption getOpenApi listMessages rescheduleMessage rescheduleMessageByPost \
        rescheduleMessages rescheduleMessagesByPost runCancelSteps search";
    assert_eq!(allowed.join(" "), expected);
    for request in [
        "GET /api/v1/export",
        "GET /api/v1/export/group",
        "GET /api/v1/timers?topic=Orders",
        "GET /api/v1/timers?key=A",
        "GET /api/v1/timers?key=A&topic=Rides",
        "GET /api/v1/timers?key=A&topic=Orders&body=true",
        "GET /api/v1/timers/A?body=true",
        "DELETE /api/v1/timers?topic=Orders&to=1h",
        "DELETE /api/v1/timers?topic=Rides&key=A",
        "POST /api/v1/timers/cancel?topic=Rides A",
    ] {
        assert_eq!(node.shop.call(request).await.status, 403, "{request}");
    }
    let access = node.shop.ok("GET /api/v1/access").await.json();
    assert_eq!(access["topics"], json!(["Orders", "Refunds"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_proxy_of_the_group_can_name_another_actor() {
    let cluster = model_cluster::start();
    let owner = Node::start(&cluster, SHOP, &[]);
    let node = Node::start(&cluster, SHOP, &[&owner.as_peer()]);
    for name in ["A", "B", "C"] {
        owner.hold("Orders", name).await;
    }
    node.shop.ok("DELETE /api/v1/timers/A").await;

    let stated = "console,id,10.0.0.7,,ann";
    let cancel = Request::api("DELETE", "timers/B").header("x-timer-proxy-actor", stated);
    let step = json!({"key": {"topic": "Orders", "key": "C"}});
    let steps = json!({"steps": [{"step": step, "mayCancel": true, "actor": stated}]});
    let round = Request::api("POST", "cancels").body(&steps.to_string());
    for request in [cancel, round] {
        let request = request.token("token-of-the-shop topics=Orders");
        let request = request.header("x-timer-proxy-peer", "2");
        let request = request.header("x-timer-proxy-peer-proof", "wrong");
        let response = request.send(&owner.process.admin).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
    }

    let user = json!({"means": "api", "selectedBy": "id", "address": "127.0.0.1", "token": "shop"});
    let unverified = json!({"means": "peer", "address": "127.0.0.1", "token": "shop"});
    for (name, actor) in [("A", &user), ("B", &unverified), ("C", &unverified)] {
        let lookup = format!("GET /api/v1/timers/{name}");
        let found = owner.operator.wait_for(&lookup, "endedBy").await.json();
        assert_eq!(&found["messages"][0]["endedBy"], actor, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_reach_all_copies_and_no_other_topic() {
    let cluster = model_cluster::start();
    let peer = Node::start(&cluster, SHOP, &[]);
    let node = Node::start(&cluster, SHOP, &[&peer.as_peer()]);
    let mut id = String::new();
    for name in ["D", "C", "B", "A"] {
        for owner in [&node, &peer] {
            owner.hold("Rides", name).await;
            id = owner.hold("Orders", name).await;
        }
    }
    let mut hidden = ["X", "key-X", "GONE"].map(String::from).to_vec();
    for owner in [&node, &peer] {
        hidden.push(owner.hold("Rides", "X").await);
        hidden.push(owner.hold("Rides", "GONE").await);
    }
    node.operator.ok("DELETE /api/v1/timers/GONE").await;
    let rides = node.pending("Rides").await;
    for name in hidden {
        node.assert_hidden(&name).await;
    }

    assert_eq!(states(&node.shop.ok("GET /api/v1/timers/A").await.json()), ["pending"; 2]);
    let moved = node.shop.ok(&format!(r#"PATCH /api/v1/timers/{id} {{"due": "2h"}}"#)).await.json();
    assert_eq!(outcomes(&moved), ["moved"]);
    assert_eq!(moved["messages"][0]["copies"].as_array().unwrap().len(), 1);
    for target in [&format!("/{id}"), "/B", "?topic=Orders&key=key-C"] {
        let cancelled = node.shop.ok(&format!("DELETE /api/v1/timers{target}")).await.json();
        assert_eq!(cancelled["complete"], true, "{cancelled}");
    }
    assert_eq!(node.shop.ok("POST /api/v1/timers/cancel D").await.body, "never D\n");
    assert!(node.pending("Orders").await.is_empty());
    assert_eq!(node.pending("Rides").await, rides);

    for (query, who) in [("", "ann"), ("?applications=true", "shop")] {
        let log = node.operator.ok(&format!("GET /api/v1/changes{query}")).await.json();
        let entries = log["changes"].as_array().unwrap();
        assert!(entries.iter().all(|it| it["who"] == who), "{log}");
        assert!(entries.iter().any(|it| it["forwarded"] == true), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_headers_of_a_peer_grant_nothing() {
    let cluster = model_cluster::start();
    let node = Node::start(&cluster, SHOP, &[]);
    node.hold("Rides", "A").await;
    let copies = r#"{"of": [{"id": "1", "topic": "Rides", "acceptedMs": 0, "dueMs": 0}]}"#;
    let steps = [("key", "Rides"), ("recall", "Orders"), ("key", "Orders")].map(|(kind, topic)| {
        let step = json!({kind: {"topic": topic, "key": "A"}});
        json!({"steps": [{"step": step, "mayCancel": true}]}).to_string()
    });
    for (suffix, method, path, body, status) in [
        ("", "DELETE", "timers/A", "", 403),
        (" topics=Orders,Rides", "DELETE", "timers/A", "", 403),
        (" topics=Orders", "DELETE", "timers/A", "", 404),
        (" topics=Orders", "GET", "timers/A?body=true", "", 403),
        (" topics=Orders", "POST", "copies", copies, 403),
        (" topics=Orders", "POST", "copies", r#"{"dueMs": -1, "of": []}"#, 403),
        (" topics=Orders", "POST", "cancels", steps[0].as_str(), 403),
        (" topics=Orders", "POST", "cancels", steps[1].as_str(), 403),
        (" topics=Orders", "POST", "cancels", steps[2].as_str(), 200),
        (" topics=Orders", "POST", "recall", r#"{"topic": "Rides", "key": "A"}"#, 403),
    ] {
        let token = format!("Bearer token-of-the-shop{suffix}");
        let path = format!("/api/v1/{path}");
        let headers = [("authorization", token.as_str()), ("x-timer-proxy-peer", "2")];
        let response = request(&node.process.admin, method, &path, &headers, body).await;
        assert_eq!(response.status, status, "{token} {path}: {response:?}");
    }
    assert_eq!(node.pending("Rides").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_cannot_apply_the_topics_makes_a_result_incomplete() {
    let cluster = model_cluster::start();
    let peer = Node::start(&cluster, "shop app token-of-the-shop Rides", &[]);
    let node = Node::start(&cluster, SHOP, &[&peer.as_peer()]);
    for (owner, topic) in [(&node, "Orders"), (&peer, "Orders"), (&peer, "Rides")] {
        owner.hold(topic, "A").await;
    }
    let cancelled = node.shop.ok("DELETE /api/v1/timers/A").await.json();
    assert_eq!(cancelled["complete"], false, "{cancelled}");
    assert_eq!(peer.pending("Orders").await.len(), 1);
    assert_eq!(peer.pending("Rides").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_applies_the_topics_and_shows_keys_after_a_takeover() {
    let cluster = model_cluster::start();
    let owner = Node::start(&cluster, SHOP, &["--journal", "--name=a", "--journal-lease=2s"]);
    owner.operator.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    let flags = ["--journal", "--name=b", "--standby-for=a", &owner.as_peer()];
    let standby = Node::start(&cluster, SHOP, &flags);
    let other = owner.hold("Rides", "A").await;
    owner.hold("Orders", "A").await;
    owner.hold("Orders", "B").await;
    standby.operator.wait_for("GET /api/v1/journal", r#""copies":3"#).await;
    standby.shop.ok("DELETE /api/v1/timers/B").await;
    drop(owner);

    let cancelled = standby.shop.wait_for("DELETE /api/v1/timers/A", r#""complete":true"#).await;
    assert_eq!(outcomes(&cancelled.json()), ["never"]);
    // As for any unknown id.
    assert_eq!(standby.shop.call(&format!("DELETE /api/v1/timers/{other}")).await.status, 404);
    assert_eq!(standby.pending("Rides").await.len(), 1);
    for request in ["GET /api/v1/timers", "GET /api/v1/parked"] {
        assert_eq!(standby.operator.ok(request).await.json()["unanswered"], Value::Null);
    }
    let found = standby.shop.ok("GET /api/v1/timers/B").await.json();
    let shown = ["state", "uniqueKey", "keys", "tag"].map(|field| &found["messages"][0][field]);
    assert_eq!(shown, ["cancelled", "B", "key-B", "close"]);
}
