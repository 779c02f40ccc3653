//! Import rules: there are no import cycles between files, and each submodule of the store imports
//! only lower layers.

use std::collections::{BTreeMap, BTreeSet};

use crate::lint::sources::{Source, assert_none, sources};

/// Lowest layer first. Each module may import the ones before it.
const STORE: [&str; 33] = [
    "error",
    "message",
    "marks",
    "keys",
    "completion",
    "encoding",
    "cancel_record",
    "corruption",
    "loss",
    "tracking",
    "thread",
    "level",
    "hold_outcome",
    "counts",
    "directory",
    "log",
    "options",
    "near",
    "queues",
    "context",
    "far",
    "reader",
    "query",
    "replication",
    "writer",
    "recovery",
    "check",
    "handle",
    "unfinished",
    "lookup",
    "cancel",
    "journaled",
    "open",
];

/// The segments of an item or module path.
type Path = Vec<String>;

fn path(text: &str) -> Path {
    text.split("::").map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

fn module(source: &Source) -> Path {
    let name = source.name.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
    if name == "lib" { Path::new() } else { path(&name) }
}

/// A path that a file uses, and the name that it has there.
struct Import {
    path: Path,
    name: String,
}

/// Expands a use tree such as `a::{b, c::{d, e as f}}` into its paths.
fn leaves(tree: &str, before: &Path, found: &mut Vec<Import>) {
    let Some((prefix, inner)) = tree.split_once('{') else {
        let original = tree.split(" as ").next().unwrap_or_default();
        let name = tree.rsplit([':', ' ']).next().unwrap_or_default().to_owned();
        return found.push(Import { path: [before.clone(), path(original)].concat(), name });
    };
    let before = [before.clone(), path(prefix)].concat();
    let inner = inner.trim_end().strip_suffix('}').expect("balanced braces");
    let (mut depth, mut start) = (0, 0);
    for (at, byte) in inner.bytes().chain(*b",").enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                let part = inner[start..at].trim();
                if !part.is_empty() {
                    leaves(part, &before, found);
                }
                start = at + 1;
            }
            _ => {}
        }
    }
}

/// The paths within this crate that a file has in `use` items or in other code, from the crate root.
fn imports(source: &Source, own: &Path) -> Vec<Import> {
    let code = source.statements().collect::<Vec<_>>().join("\n");
    let is_in_path = |it: char| it.is_alphanumeric() || matches!(it, '_' | ':');
    let mut found = Vec::new();
    for (at, _) in
        ["crate::", "super::", "self::"].into_iter().flat_map(|it| code.match_indices(it))
    {
        let (before, rest) = code.split_at(at);
        if before.ends_with(is_in_path) {
            continue;
        }
        let is_use = before.trim_end().rsplit([' ', '\n']).next() == Some("use");
        let end = if is_use { rest.find(';') } else { rest.find(|it: char| !is_in_path(it)) };
        leaves(&rest[..end.unwrap_or(rest.len())], &Path::new(), &mut found);
    }
    let absolute = |path: Path| {
        let ups = path.iter().take_while(|part| *part == "super").count();
        match path.first()?.as_str() {
            "crate" => Some(path[1..].to_vec()),
            "self" => Some([own.clone(), path[1..].to_vec()].concat()),
            "super" => Some([&own[..own.len().checked_sub(ups)?], &path[ups..]].concat()),
            _ => None,
        }
    };
    found
        .into_iter()
        .filter_map(|Import { path, name }| Some(Import { path: absolute(path)?, name }))
        .collect()
}

/// The module that `path` leads to, and then the submodules from which its item is re-exported.
fn providers(files: &BTreeMap<Path, Vec<Import>>, path: &[String]) -> Vec<Path> {
    let mut prefixes = (0..=path.len()).rev().map(|len| &path[..len]);
    let Some(module) = prefixes.find(|it| files.contains_key(*it)) else { return Vec::new() };
    let is_reexport = |it: &&Import| {
        let child = it.path.get(..=module.len());
        path.get(module.len()) == Some(&it.name)
            && child.is_some_and(|child| child.starts_with(module) && files.contains_key(child))
    };
    let mut found = vec![module.to_vec()];
    if let Some(reexport) = files[module].iter().find(is_reexport) {
        found.extend(providers(files, &reexport.path));
    }
    found
}

/// Maps each module to the modules it imports. Ancestors are ignored: children extend their types.
fn graph(sources: &[Source]) -> BTreeMap<Path, BTreeSet<Path>> {
    let sources = sources.iter().filter(|source| !source.is_test());
    let files: BTreeMap<_, _> = sources.map(|it| (module(it), imports(it, &module(it)))).collect();
    let edges = files.iter().map(|(own, imports)| {
        let targets = imports.iter().flat_map(|it| providers(&files, &it.path));
        (own.clone(), targets.filter(|target| !own.starts_with(target)).collect())
    });
    edges.collect()
}

/// Extends `chain` until it leads back to its first module. Returns whether there is such a cycle.
fn find_cycle(
    graph: &BTreeMap<Path, BTreeSet<Path>>,
    way: &mut Vec<Path>,
    seen: &mut BTreeSet<Path>,
) -> bool {
    for next in &graph[way.last().expect("the chain is not empty")] {
        if *next == way[0] {
            return true;
        }
        if seen.insert(next.clone()) {
            way.push(next.clone());
            if find_cycle(graph, way, seen) {
                return true;
            }
            way.pop();
        }
    }
    false
}

/// One cycle for each module that is part of any.
fn cycles(graph: &BTreeMap<Path, BTreeSet<Path>>) -> Vec<String> {
    let cycles = graph.keys().filter_map(|from| {
        let mut way = vec![from.clone()];
        find_cycle(graph, &mut way, &mut BTreeSet::new())
            .then(|| way.iter().map(|part| part.join("::")).collect::<Vec<_>>().join(" -> "))
    });
    cycles.collect()
}

#[test]
fn imports_have_no_cycles() {
    let graph = graph(&sources("src"));
    assert!(graph.len() > 100 && graph.values().flatten().count() > 400, "too few imports parsed");
    assert_none(&cycles(&graph));
}

#[test]
fn the_lint_finds_cycles_through_qualified_paths_and_reexports() {
    let cycles_with = |text: &str| {
        let files = [
            ("top.rs", "pub use self::a::{LIMIT, run as run_a};\npub struct Shared;"),
            ("top/a.rs", "use super::b::Check;"),
            ("top/b.rs", text),
        ];
        cycles(&graph(&files.map(|(name, text)| Source { name: name.into(), text: text.into() })))
    };
    for text in [
        "use super::a::LIMIT;",
        "use super::a as other;",
        "const MAX: usize = super::a::LIMIT;",
        "fn check() {\n    crate::top::a::run();\n}",
        "fn check() {\n    use super::a::run;\n}",
        "use super::{LIMIT, Shared};",
        "use crate::top::run_a;",
    ] {
        assert_eq!(cycles_with(text), ["top::a -> top::b", "top::b -> top::a"], "{text}");
    }
    for text in ["use super::Shared;", "/// See [`super::a`].", "#[cfg(test)]\nuse super::a;"] {
        assert_none(&cycles_with(text));
    }
}

#[test]
fn store_modules_import_only_lower_layers() {
    let room = |module: &Path| {
        let inner = module.strip_prefix(&["store".to_owned()]).and_then(|rest| rest.first());
        inner.map(|room| (STORE.iter().position(|known| known == room), room.clone()))
    };
    let mut complaints = Vec::new();
    for (module, others) in graph(&sources("src")) {
        let Some((rank, name)) = room(&module) else { continue };
        if rank.is_none() {
            complaints.push(format!("store::{name} is missing from STORE"));
        }
        for (other, its_name) in others.iter().filter_map(room) {
            if other > rank {
                complaints.push(format!("{}: {name} may not import {its_name}", module.join("::")));
            }
        }
    }
    assert_none(&complaints);
}
