//! Validates actual admin API responses against the OpenAPI document.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::e2e::harness::{Proxy, TestClock, hold_all, until};
use crate::e2e::timer_api::order;
use crate::support::peer::ScriptedPeer;

/// Forbids undocumented fields in every object below `schema`.
fn close_objects(schema: &mut Value) {
    for (key, child) in schema.as_object_mut().into_iter().flatten() {
        let nested: Vec<_> = match (key.as_str(), child) {
            ("properties", Value::Object(fields)) => fields.values_mut().collect(),
            ("items" | "additionalProperties", child @ Value::Object(_)) => vec![child],
            ("oneOf" | "allOf", Value::Array(parts)) => {
                parts.iter_mut().for_each(close_objects);
                continue;
            }
            _ => continue,
        };
        for child in nested {
            close_objects(child);
            child["unevaluatedProperties"] = json!(false);
        }
    }
}

/// Returns the first violation of `schema`, which may refer to the components of `document`.
fn find_violation(value: &Value, schema: &Value, document: &Value) -> Option<String> {
    let mut components = document["components"].clone();
    components["schemas"].as_object_mut().unwrap().values_mut().for_each(close_objects);
    let mut root = json!({"properties": {"response": schema}, "components": components});
    close_objects(&mut root);
    let validator = jsonschema::draft202012::new(&root).unwrap();
    let instance = json!({"response": value});
    validator.validate(&instance).err().map(|err| format!("{}: {err}", err.instance_path()))
}

/// Method, path, query and body.
const REQUESTS: &[(&str, &str, &str, &str)] = &[
    ("get", "/api/v1/timers", "?topic=Orders", ""),
    ("get", "/api/v1/timers", "?state=delivered", ""),
    ("get", "/api/v1/timers/AC110001close", "?body=true", ""),
    ("get", "/api/v1/timers/AC110000close", "", ""),
    ("get", "/api/v1/timers/nobody", "", ""),
    ("get", "/api/v1/consumption", "?id=AC110000close", ""),
    ("get", "/api/v1/search", "?text=AC110001close", ""),
    ("get", "/api/v1/search", "?text=order", ""),
    ("patch", "/api/v1/timers/AC110001close", "", r#"{"due": "5m"}"#),
    ("delete", "/api/v1/timers/AC110000close", "", ""),
    ("delete", "/api/v1/timers", "?topic=Orders&from=0&to=1h", ""),
    ("delete", "/api/v1/timers", "?topic=Orders&key=order-3", ""),
    ("patch", "/api/v1/timers", "?topic=Orders&key=order-2", r#"{"due": "5m"}"#),
    ("get", "/api/v1/topics", "", ""),
    ("get", "/api/v1/brokers", "", ""),
    ("get", "/api/v1/forecast", "", ""),
    ("get", "/api/v1/parked", "", ""),
    ("get", "/api/v1/expired", "", ""),
    ("post", "/api/v1/expired/deliver", "", ""),
    ("delete", "/api/v1/expired", "?topic=Orders", ""),
    ("post", "/api/v1/parked/redrive", "?topic=Orders", ""),
    ("put", "/api/v1/pauses", "?topic=Orders", r#"{"for": "2h"}"#),
    ("get", "/api/v1/topics", "", ""),
    ("get", "/api/v1/status", "", ""),
    ("delete", "/api/v1/pauses", "?topic=Orders", ""),
    ("put", "/api/v1/series/pauses", "?topic=Orders&name=job", r#"{"for": "2h"}"#),
    ("delete", "/api/v1/series/pauses", "?topic=Orders&name=job", ""),
    ("put", "/api/v1/rates", "?topic=Orders", r#"{"perSecond": 5}"#),
    ("delete", "/api/v1/rates", "?topic=Orders", ""),
    ("put", "/api/v1/quotas", "?topic=Orders", r#"{"maxPending": 5}"#),
    ("delete", "/api/v1/quotas", "?topic=Orders", ""),
    ("put", "/api/v1/redirects", "?from=a&to=broker-a", ""),
    ("delete", "/api/v1/redirects", "?from=a", ""),
    ("post", "/api/v1/recall", "", r#"{"topic": "Orders", "key": "x"}"#),
    ("post", "/api/v1/cancels", "", r#"{"steps": []}"#),
    ("post", "/api/v1/evacuate", "?to=127.0.0.1:1", ""),
    ("post", "/api/v1/migration/reserve", "", r#"{"to": "new:9876", "messages": []}"#),
    ("post", "/api/v1/migration/complete", "", r#"{"reservation": 1, "moved": [], "kept": []}"#),
    ("get", "/api/v1/observed", "", ""),
    ("get", "/api/v1/changes", "", ""),
    ("get", "/api/v1/handoff", "", ""),
    ("get", "/api/v1/peers", "", ""),
    ("get", "/api/v1/overrides", "", ""),
    ("get", "/api/v1/config", "", ""),
    ("get", "/api/v1/activity", "", ""),
    ("get", "/api/v1/access", "", ""),
    ("get", "/api/v1/journal", "", ""),
    ("post", "/api/v1/journal/retire", "?name=a", ""),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_match_the_openapi_document() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    hold_all(
        &mut proxy.client().await,
        (0..4).map(|n| order(n, "close", 1_000 + 60_000 * n)).collect(),
    )
    .await;
    clock.advance(1_000);
    until("a delivery", || proxy.metrics.dispatch_delivered.get() == 1).await;
    let (_, document) = proxy.json("/api/v1/openapi.json").await;

    // The document describes exactly the API paths listed at `/`, except `stats`.
    let (_, index) = proxy.get("/").await;
    let listed = index.lines().filter_map(|line| line.split_whitespace().next());
    let listed: BTreeSet<_> =
        listed.filter(|path| path.starts_with("/api/v1/") && !path.ends_with("/stats")).collect();
    let described: BTreeSet<_> =
        document["paths"].as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(described, listed);
    for rest in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = rest.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer} is not defined");
    }

    for (method, path, query, body) in REQUESTS {
        let (status, response) =
            proxy.http_json(&method.to_uppercase(), &format!("{path}{query}"), body).await;
        let template = if path.contains("AC11") || path.ends_with("nobody") {
            "/api/v1/timers/{id}"
        } else {
            path
        };
        let responses = &document["paths"][template][method]["responses"];
        let (status_key, kind) = if status == 200 {
            ("200", "application/json")
        } else {
            ("default", "application/problem+json")
        };
        let schema = &responses[status_key]["content"][kind]["schema"];
        assert!(schema.is_object(), "{method} {path}: {status} is not described: {response}");
        assert_eq!(
            find_violation(&response, schema, &document),
            None,
            "{method} {path}{query}: {response}"
        );
    }
    let message = json!({"$ref": "#/components/schemas/Message"});
    let (_, listing) = proxy.json("/api/v1/timers?topic=Orders").await;
    assert_eq!(find_violation(&listing["messages"][0], &message, &document), None);
    for field in ["id", "undocumented"] {
        let mut invalid = listing["messages"][0].clone();
        invalid[field] = json!(5);
        assert!(find_violation(&invalid, &message, &document).is_some(), "{field}");
    }
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_have_unique_ids_and_the_limits_that_the_proxy_enforces() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let (_, document) = proxy.json("/api/v1/openapi.json").await;
    assert_eq!(document["info"]["license"]["identifier"], "Apache-2.0");
    let mut ids = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            assert!(ids.insert(operation["operationId"].as_str().expect(path)), "{path}");
        }
    }
    for (method, path, query, name) in [
        ("get", "timers", "", "limit"),
        ("delete", "timers", "topic=a&key=b&", "expect"),
        ("get", "export", "", "limit"),
        ("get", "export/group", "", "limit"),
        ("get", "changes", "", "limit"),
        ("get", "forecast", "", "count"),
    ] {
        let path = format!("/api/v1/{path}");
        let parameters = document["paths"][&path][method]["parameters"].as_array().unwrap();
        let schema = |name| parameters.iter().find(|it| it["name"] == name).map(|it| &it["schema"]);
        assert!(schema("topic").is_none_or(|topic| topic["minLength"] == 1), "{path}");
        let [min, max] =
            ["minimum", "maximum"].map(|it| schema(name).unwrap()[it].as_i64().expect(&path));
        for value in [min - 1, min, max, max + 1] {
            let target = format!("{path}?{query}{name}={value}");
            let (status, body) = proxy.http(&method.to_uppercase(), &target, "").await;
            assert_eq!(status != 400, (min..=max).contains(&value), "{target}: {body}");
        }
    }
    proxy.stop().await;
}
