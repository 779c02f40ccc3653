//! Validates actual admin API responses against the OpenAPI document.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::e2e::harness::{Proxy, TestClock, hold_all, until};
use crate::e2e::timer_api::order;
use crate::support::peer::ScriptedPeer;

/// Returns the first schema violation. Supports only the JSON Schema subset that the document uses.
fn find_violation(value: &Value, schema: &Value, document: &Value, at: &str) -> Option<String> {
    if let Some(name) = schema["$ref"].as_str() {
        let schema = &document["components"]["schemas"][name.rsplit('/').next().unwrap()];
        assert!(schema.is_object(), "undefined schema {name}");
        return find_violation(value, schema, document, at);
    }
    if let Some(any) = schema["oneOf"].as_array() {
        let violations: Vec<_> =
            any.iter().map(|one| find_violation(value, one, document, at)).collect();
        return violations.iter().all(Option::is_some).then(|| violations[0].clone()).flatten();
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return find_violation(value, &merge_schemas(parts, document), document, at);
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let is_type = |wanted: &Value| wanted == kind || (wanted == "number" && kind == "integer");
    let type_matches = match &schema["type"] {
        Value::Array(kinds) => kinds.iter().any(is_type),
        one => is_type(one),
    };
    if !type_matches || schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value)) {
        return Some(format!("{at}: {value} does not match {schema}"));
    }
    if let Value::Array(items) = value {
        return items.iter().find_map(|item| find_violation(item, &schema["items"], document, at));
    }
    let object = value.as_object()?;
    let missing = schema["required"].as_array().into_iter().flatten();
    let mut missing = missing.filter(|name| !object.contains_key(name.as_str().unwrap()));
    missing.next().map(|name| format!("{at}: {name} is missing")).or_else(|| {
        object.iter().find_map(|(name, value)| {
            let at = format!("{at}.{name}");
            match schema["properties"].get(name) {
                Some(schema) => find_violation(value, schema, document, &at),
                None if schema["additionalProperties"].is_object() => {
                    find_violation(value, &schema["additionalProperties"], document, &at)
                }
                None => Some(format!("{at} is not in the schema")),
            }
        })
    })
}

/// One object schema with the properties of all parts.
fn merge_schemas(parts: &[Value], document: &Value) -> Value {
    let (mut properties, mut required) = (serde_json::Map::new(), Vec::new());
    for part in parts {
        let part =
            part["$ref"].as_str().map_or(part, |name| document.pointer(&name[1..]).expect(name));
        let part =
            part["allOf"].as_array().map_or(part.clone(), |parts| merge_schemas(parts, document));
        properties.extend(part["properties"].as_object().unwrap().clone());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    json!({"type": "object", "properties": properties, "required": required})
}

/// Method, path, query and body.
const REQUESTS: &[(&str, &str, &str, &str)] = &[
    ("get", "/api/v1/timers", "?topic=Orders", ""),
    ("get", "/api/v1/timers", "?state=delivered", ""),
    ("get", "/api/v1/timers/AC110001close", "?body=true", ""),
    ("get", "/api/v1/timers/AC110000close", "", ""),
    ("get", "/api/v1/timers/nobody", "", ""),
    ("patch", "/api/v1/timers/AC110001close", "", r#"{"due": "5m"}"#),
    ("delete", "/api/v1/timers/AC110000close", "", ""),
    ("delete", "/api/v1/timers", "?topic=Orders&from=0&to=1h", ""),
    ("delete", "/api/v1/timers", "?topic=Orders&key=order-3", ""),
    ("patch", "/api/v1/timers", "?topic=Orders&key=order-2", r#"{"due": "5m"}"#),
    ("get", "/api/v1/topics", "", ""),
    ("get", "/api/v1/brokers", "", ""),
    ("get", "/api/v1/forecast", "", ""),
    ("get", "/api/v1/parked", "", ""),
    ("post", "/api/v1/parked/redrive", "?topic=Orders", ""),
    ("put", "/api/v1/pauses", "?topic=Orders", r#"{"for": "2h"}"#),
    ("get", "/api/v1/topics", "", ""),
    ("get", "/api/v1/status", "", ""),
    ("delete", "/api/v1/pauses", "?topic=Orders", ""),
    ("put", "/api/v1/rates", "?topic=Orders", r#"{"perSecond": 5}"#),
    ("delete", "/api/v1/rates", "?topic=Orders", ""),
    ("put", "/api/v1/redirects", "?from=a&to=broker-a", ""),
    ("delete", "/api/v1/redirects", "?from=a", ""),
    ("post", "/api/v1/recall", "", r#"{"topic": "Orders", "key": "x"}"#),
    ("post", "/api/v1/evacuate", "?to=127.0.0.1:1", ""),
    ("get", "/api/v1/observed", "", ""),
    ("get", "/api/v1/changes", "", ""),
    ("get", "/api/v1/handoff", "", ""),
    ("get", "/api/v1/peers", "", ""),
    ("get", "/api/v1/overrides", "", ""),
    ("get", "/api/v1/config", "", ""),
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
            find_violation(&response, schema, &document, "response"),
            None,
            "{method} {path}{query}: {response}"
        );
    }
    assert!(
        find_violation(
            &json!({"id": 5, "state": "pending"}),
            &json!({"$ref": "/Message"}),
            &document,
            "x"
        )
        .is_some()
    );
    proxy.stop().await;
}
