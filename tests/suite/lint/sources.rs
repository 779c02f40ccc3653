//! Source lints: module layering, file length and header comments.

use std::fs;
use std::path::Path;

/// Maximum length of a file, excluding its tests.
const FILE_LINES: usize = 700;

/// Modules and what they may import. Each row may name only modules of the rows above it.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("task", &[]),
    ("domain", &[]),
    ("clock disk shutdown", &["task"]),
    ("metrics", &["domain", "task"]),
    ("config", &["clock"]),
    ("logging", &["config", "metrics"]),
    ("util", &["clock", "config", "disk"]),
    ("net", &["clock", "config", "metrics", "task", "util"]),
    ("api", &["config", "domain", "net", "task", "util"]),
    ("overload", &[]),
    ("remoting", &[]),
    ("acl", &["config", "remoting", "task", "util"]),
    ("overrides", &[]),
    ("store", &[]),
    ("upstream", &["overrides", "remoting"]),
    ("intercept", &["remoting", "store"]),
    ("namesrv", &["remoting", "upstream"]),
    ("dispatch", &["overrides", "remoting", "store", "upstream", "intercept"]),
    ("admission", &["remoting", "intercept", "upstream"]),
    ("peers", &["overrides", "upstream", "dispatch"]),
    ("timers", &["overrides", "remoting", "store", "intercept", "dispatch", "peers"]),
    ("coordinator", &["peers", "timers"]),
    (
        "journal",
        &["overrides", "remoting", "store", "upstream", "intercept", "dispatch", "peers", "timers"],
    ),
    (
        "names",
        &[
            "overrides",
            "remoting",
            "store",
            "intercept",
            "dispatch",
            "peers",
            "timers",
            "coordinator",
            "journal",
        ],
    ),
    (
        "transfer",
        &[
            "overrides",
            "remoting",
            "store",
            "upstream",
            "intercept",
            "dispatch",
            "peers",
            "timers",
            "coordinator",
            "journal",
            "names",
        ],
    ),
    (
        "session",
        &[
            "admission",
            "overload",
            "remoting",
            "store",
            "intercept",
            "namesrv",
            "peers",
            "timers",
            "coordinator",
            "upstream",
            "journal",
            "names",
        ],
    ),
    (
        "rows",
        &[
            "admission",
            "remoting",
            "store",
            "upstream",
            "intercept",
            "peers",
            "timers",
            "transfer",
            "session",
        ],
    ),
    (
        "admin",
        &[
            "rows",
            "overload",
            "overrides",
            "remoting",
            "store",
            "upstream",
            "intercept",
            "dispatch",
            "peers",
            "timers",
            "coordinator",
            "transfer",
            "journal",
            "names",
        ],
    ),
    ("setup", &["remoting", "upstream", "namesrv", "peers", "admin"]),
    (
        "app",
        &[
            "setup",
            "overrides",
            "remoting",
            "store",
            "upstream",
            "intercept",
            "namesrv",
            "dispatch",
            "session",
            "rows",
            "admin",
            "peers",
            "timers",
            "coordinator",
            "transfer",
            "journal",
            "names",
        ],
    ),
    ("bench", &["remoting", "store", "journal", "app"]),
    (
        "cli",
        &[
            "setup",
            "remoting",
            "store",
            "upstream",
            "intercept",
            "peers",
            "timers",
            "journal",
            "admin",
            "app",
            "bench",
        ],
    ),
    ("fuzz", &["remoting", "store", "intercept", "timers", "session", "journal", "cli"]),
];

/// Other modules may import these without listing them. These list all their own imports.
const SHARED: &str = "acl api clock config disk domain logging metrics net shutdown sync task util";

/// Exceptions to `SHARED`. The protocol codec must not read a clock; callers pass the time in.
/// The store must not depend on the HTTP contract.
const EXCEPT: &[(&str, &str)] = &[("remoting", "clock"), ("store", "api")];

pub(crate) struct Source {
    /// Path below `src`, with slashes.
    pub(crate) name: String,
    pub(crate) text: String,
}

impl Source {
    /// The lines that are not part of a top-level item for tests.
    fn code(&self) -> impl Iterator<Item = &str> {
        let mut is_in_test_item = false;
        self.text.lines().filter(move |line| {
            let is_skipped = is_in_test_item || *line == "#[cfg(test)]";
            // rustfmt indents everything between the first and the last line of an item.
            let ends_item = !line.starts_with([' ', '/']) && line.ends_with([';', '}']);
            is_in_test_item = is_skipped && !ends_item;
            !is_skipped
        })
    }

    /// The lines of code, without comment lines.
    pub(crate) fn statements(&self) -> impl Iterator<Item = &str> {
        self.code().filter(|line| !line.trim_start().starts_with("//"))
    }

    /// The top-level module.
    fn module(&self) -> &str {
        let first = self.name.split('/').next().unwrap_or_default();
        first.strip_suffix(".rs").unwrap_or(first)
    }

    pub(crate) fn is_test(&self) -> bool {
        self.name.ends_with("tests.rs") || self.name.contains("/tests/")
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|err| panic!("{name}: {err}"))
}

/// All Rust files below a directory of the project.
pub(crate) fn sources(dir: &str) -> Vec<Source> {
    let top = root().join(dir);
    let mut found = Vec::new();
    let mut dirs = vec![top.clone()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|ext| ext == "rs") {
                let name = path.strip_prefix(&top).unwrap().to_string_lossy().replace('\\', "/");
                let text = fs::read_to_string(&path).unwrap();
                found.push(Source { name, text });
            }
        }
    }
    found
}

/// Names and contents of the documentation pages.
pub(crate) fn documents() -> Vec<(String, String)> {
    let mut names = Vec::new();
    for dir in ["", "docs/", "docs/guide/", "docs/reference/", "docs/design/"] {
        let files = fs::read_dir(root().join(dir)).unwrap();
        names.extend(files.map(|entry| format!("{dir}{}", entry.unwrap().file_name().display())));
    }
    names.retain(|name| name.ends_with(".md"));
    names.into_iter().map(|name| (name.clone(), read(&name))).collect()
}

/// Fails if there are violations, and lists all of them.
pub(crate) fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// The module names after `crate::` in a line, including those in braces.
fn imports(line: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for (at, prefix) in line.match_indices("crate::") {
        let rest = &line[at + prefix.len()..];
        let list =
            rest.strip_prefix('{').map_or(rest, |list| list.split('}').next().unwrap_or(list));
        let parts = if rest.starts_with('{') { list.split(',') } else { rest.split('\0') };
        for part in parts {
            let part = part.trim();
            let end = part.find(|c: char| !c.is_ascii_lowercase() && c != '_');
            names.push(&part[..end.unwrap_or(part.len())]);
        }
    }
    names
}

fn rank(module: &str) -> Option<usize> {
    MAY_IMPORT.iter().position(|(names, _)| names.split(' ').any(|name| name == module))
}

#[test]
fn lints_see_the_code_after_a_test_item() {
    let text = "use a;\n#[cfg(test)]\nmod tests;\nuse b;\n#[cfg(test)]\nfn helper() {\n    \
                inner();\n}\nuse c;\n";
    let source = Source { name: "example.rs".into(), text: text.into() };
    assert_eq!(source.statements().collect::<Vec<_>>(), ["use a;", "use b;", "use c;"]);
}

#[test]
fn modules_import_only_lower_layers() {
    let mut violations = Vec::new();
    for source in sources("src") {
        let module = source.module();
        if source.is_test() || module == "lib" || module == "main" {
            continue;
        }
        let Some(own_rank) = rank(module) else {
            violations.push(format!("{}: module is missing from MAY_IMPORT", source.name));
            continue;
        };
        let shared = |name: &str| SHARED.split(' ').any(|n| n == name);
        for name in source.statements().flat_map(imports).filter(|name| !name.is_empty()) {
            let is_implied = shared(name) && !shared(module) && !EXCEPT.contains(&(module, name));
            let is_allowed = is_implied || MAY_IMPORT[own_rank].1.contains(&name);
            let is_lower = rank(name).is_some_and(|rank| rank < own_rank);
            if name != module && !(is_allowed && is_lower) {
                violations.push(format!("{}: {module} may not import {name}", source.name));
            }
        }
        if module == "remoting" && source.code().any(|line| line.contains("tokio::net")) {
            violations.push(format!("{}: remoting must not do network I/O", source.name));
        }
    }
    assert_none(&violations);
}

#[test]
fn files_have_a_header_and_are_short() {
    let mut violations = Vec::new();
    for dir in ["src", "tests"] {
        for source in sources(dir) {
            let name = &source.name;
            let unit_tests = dir == "src" && source.is_test();
            if !unit_tests && !source.text.starts_with("//! ") {
                violations.push(format!("{dir}/{name}: the file must start with `//!`"));
            }
            let lines = source.code().count();
            if dir == "src" && !source.is_test() && lines > FILE_LINES {
                violations.push(format!("{dir}/{name}: {lines} lines, limit {FILE_LINES}"));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn every_file_is_a_module_of_its_parent() {
    let mut violations = Vec::new();
    for source in sources("src") {
        let module = source.name.trim_end_matches(".rs").trim_end_matches("/mod");
        let (dir, module) = module.rsplit_once('/').unwrap_or(("", module));
        let parents = [format!("{dir}/mod.rs"), format!("{dir}.rs"), "lib.rs".to_owned()];
        let declared = parents.iter().any(|parent| {
            let text = fs::read_to_string(root().join("src").join(parent.trim_start_matches('/')));
            text.is_ok_and(|text| text.contains(&format!("mod {module};")))
        });
        if !declared && module != "lib" && module != "main" {
            violations.push(format!("{}: no parent declares it", source.name));
        }
    }
    assert_none(&violations);
}
