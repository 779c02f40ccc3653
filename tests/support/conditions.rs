//! Reads the conditions, their translations and their alerts from the text of their source files.

use std::collections::BTreeMap;

/// Each text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split(end).next().unwrap()).collect()
}

/// Joins the lines of Rust strings that are continued with a backslash.
pub fn join_continued_lines(text: &str) -> String {
    text.split("\\\n").map(str::trim_start).collect()
}

/// The title and the remedy of each code in `codes.rs` or `zh-conditions.js`. Both files write
/// `code { title: "…", remedy: "…" }`.
pub fn texts_by_code(source: &str) -> BTreeMap<&str, [&str; 2]> {
    let mut all = BTreeMap::new();
    for (at, _) in source.match_indices("title: \"") {
        let head = source[..at].rsplit_once('{').unwrap().0;
        let code = head.split_whitespace().next_back().unwrap().trim_matches(['"', ':']);
        let mut literals = source[at..].split('"').skip(1).step_by(2);
        all.insert(code, [literals.next().unwrap(), literals.next().unwrap()]);
    }
    all
}

/// The severity of each code in `codes.rs`: `Page`, `Ticket` or `Info`.
pub fn severities_by_code(source: &str) -> BTreeMap<&str, &str> {
    let table = source.split_once("\ncondition_codes! {").unwrap().1;
    let mut all = BTreeMap::new();
    for definition in between(table, " = \"", "title:") {
        let code = definition.split('"').next().unwrap();
        all.insert(code, between(definition, "severity: ", ",")[0]);
    }
    all
}

/// The name of each alert in `alerts.yml`, with the codes that it selects.
pub fn alerts(rules: &str) -> Vec<(&str, Vec<&str>)> {
    let mut all = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let selection = rule.split(" unless ").next().unwrap();
        let patterns = between(selection, ":cause{code=", "}");
        let codes = patterns.iter().flat_map(|it| it.trim_matches(['~', '"']).split('|'));
        all.push((rule.lines().next().unwrap(), codes.collect()));
    }
    assert!(!all.is_empty());
    all
}
