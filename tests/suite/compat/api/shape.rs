//! Reduces a response to the facts that clients depend on. A build is compatible if its facts
//! include all recorded ones, so additions pass while removals and changes fail.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::compat::INTERNAL_ROUTES;
use crate::compat::http::Response;

pub(super) type Facts = BTreeSet<String>;

/// Fields whose value matters as well as its type.
const ENUMS: [&str; 11] = [
    ".state",
    ".outcome",
    "$.by",
    "[].by",
    ".would",
    ".method",
    "$.status",
    "$.type",
    ".missing[]",
    ".role",
    ".replication",
];

/// Those that the manual shows. The others are for peers.
const HEADERS: [&str; 3] =
    ["x-timer-proxy-ended-series", "x-timer-proxy-next", "x-timer-proxy-partial"];

pub(super) fn of_response(response: &Response) -> Facts {
    let mut facts = Facts::from([format!("status {}", response.status)]);
    for (name, value) in &response.headers {
        if name == "content-type" {
            // Errors may gain the specific type: they lose it when they are merged from peers.
            facts.insert(format!("content-type {}", value.replace("problem+", "")));
            facts.insert(format!("content-type {value}"));
        } else if HEADERS.contains(&name.as_str()) {
            facts.insert(format!("header {name}"));
        }
    }
    match serde_json::from_str::<Value>(&response.body) {
        Ok(document) if document.get("openapi").is_some() => add_openapi(&document, &mut facts),
        Ok(value) => add_value("$", &value, &mut facts),
        // JSON Lines, or lines that begin with an outcome.
        Err(_) => response.body.lines().for_each(|line| match serde_json::from_str(line) {
            Ok(value) => add_value("$", &value, &mut facts),
            Err(_) => facts.extend(line.split(' ').next().map(|word| format!("line {word}"))),
        }),
    }
    facts
}

fn add_value(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, it)| add_value(&format!("{path}.{name}"), it, facts));
            "object"
        }
        Value::Array(items) => {
            items.iter().for_each(|item| add_value(&format!("{path}[]"), item, facts));
            "array"
        }
        _ if ENUMS.iter().any(|name| path.ends_with(name)) => &format!("= {value}"),
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
    };
    facts.insert(format!("{path} {kind}"));
}

/// Covers the parameters, fields and enum values that the scenarios do not produce.
fn add_openapi(document: &Value, facts: &mut Facts) {
    let routes = members(&document["paths"]);
    for (path, methods) in routes.filter(|(path, _)| !INTERNAL_ROUTES.contains(&path.as_str())) {
        for (method, operation) in members(methods) {
            for parameter in items(&operation["parameters"]) {
                let at = format!("{method} {path} ?{}", parameter["name"].as_str().unwrap());
                add_schema(&at, &parameter["schema"], document, facts);
            }
            for (_, content) in members(&operation["responses"]["200"]["content"]) {
                add_schema(&format!("{method} {path} $"), &content["schema"], document, facts);
            }
        }
    }
}

fn add_schema(path: &str, schema: &Value, document: &Value, facts: &mut Facts) {
    if let Some(reference) = schema["$ref"].as_str() {
        return add_schema(path, document.pointer(&reference[1..]).unwrap(), document, facts);
    }
    let kinds = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
    // A field that is never null breaks no client that expects null.
    facts.extend(kinds.filter(|kind| *kind != "null").map(|kind| format!("{path} {kind}")));
    facts.extend(items(&schema["enum"]).map(|value| format!("{path} = {value}")));
    for alternative in ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|kind| items(&schema[kind]))
    {
        add_schema(path, alternative, document, facts);
    }
    for (name, field) in members(&schema["properties"]) {
        add_schema(&format!("{path}.{name}"), field, document, facts);
    }
    if let Some(item) = schema.get("items") {
        add_schema(&format!("{path}[]"), item, document, facts);
    }
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[test]
fn additions_pass_and_removals_or_changes_fail() {
    let facts = |status, row: Value| {
        let body = json!({ "rows": [row] }).to_string();
        of_response(&Response { status, headers: Vec::new(), body })
    };
    let recorded = facts(200, json!({"state": "pending", "dueMs": 1}));
    for (status, row, is_compatible) in [
        (200, json!({"state": "pending", "dueMs": 2, "added": true}), true),
        (202, json!({"state": "pending", "dueMs": 1}), false),
        (200, json!({"state": "pending"}), false),
        (200, json!({"state": "waiting", "dueMs": 1}), false),
        (200, json!({"state": "pending", "dueMs": "1"}), false),
        (200, json!({"state": "pending", "dueMs": 1.0}), false),
        (200, json!({"state": "pending", "dueMs": null}), false),
    ] {
        assert_eq!(recorded.is_subset(&facts(status, row.clone())), is_compatible, "{row}");
    }
}
