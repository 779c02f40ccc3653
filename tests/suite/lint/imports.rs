//! Import rules: there are no import cycles between files, and each submodule of the store imports
//! only lower layers.

use std::collections::{BTreeMap, BTreeSet};

use crate::lint::sources::{Source, assert_none, sources};

/// Lowest layer first. Each module may import the ones before it.
const STORE: [&str; 50] = [
    "error",
    "message",
    "marks",
    "key_hash",
    "key_request",
    "lookup_hashes",
    "message_key",
    "completion",
    "encoding",
    "cancel_record",
    "corruption",
    "loss",
    "export_tracker",
    "reschedule_watchers",
    "series_index",
    "thread",
    "level",
    "hold_outcome",
    "topic_counts",
    "counts",
    "lock_and_format",
    "data_dir",
    "log",
    "options",
    "free_space",
    "near",
    "queues",
    "context",
    "far",
    "reader",
    "withdrawn",
    "query",
    "replication",
    "writer",
    "progress_files",
    "hidden_cancels",
    "recovery",
    "lost_completions",
    "check",
    "completion_waiters",
    "handle",
    "removal",
    "cancel_reschedule",
    "cancels",
    "set_aside",
    "pending_lookup",
    "series_list",
    "journaled",
    "compat",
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

/// Expands a use tree such as `a::{b, c::{d, e}}` into its paths.
fn leaves(tree: &str, before: &Path, found: &mut Vec<Path>) {
    let Some((prefix, inner)) = tree.split_once('{') else {
        return found.push([before.clone(), path(tree)].concat());
    };
    let before = [before.clone(), path(prefix)].concat();
    let inner = inner.trim_end().strip_suffix('}').expect("balanced braces");
    let (mut depth, mut start) = (0, 0);
    for (at, byte) in inner.bytes().chain([b',']).enumerate() {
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

/// A file's imports, as paths from the crate root.
fn imports(source: &Source, own: &Path) -> Vec<Path> {
    let code: Vec<_> = source.statements().collect();
    let mut found = Vec::new();
    for statement in code.join("\n").split(';') {
        let last = statement.rsplit("\n\n").next().unwrap_or_default().trim();
        let is_visibility = |vis: &str| {
            matches!(vis, "" | "pub ") || (vis.starts_with("pub(") && vis.ends_with(") "))
        };
        let uses =
            last.split_once("use ").filter(|(vis, _)| is_visibility(vis) && !vis.contains('\n'));
        // In a string, "use" may also follow a semicolon.
        let is_local =
            |tree: &str| ["crate::", "super::", "self::"].iter().any(|it| tree.starts_with(it));
        if let Some((_, tree)) = uses.filter(|(_, tree)| is_local(tree)) {
            leaves(tree, &Path::new(), &mut found);
        }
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
    found.into_iter().filter_map(absolute).collect()
}

/// Maps each module to the modules it imports. Ancestors are ignored: children extend their types.
fn graph() -> BTreeMap<Path, BTreeSet<Path>> {
    let files: Vec<_> = sources("src").into_iter().filter(|source| !source.is_test()).collect();
    let modules: BTreeSet<Path> = files.iter().map(module).collect();
    let target = |path: &Path| {
        (0..=path.len()).rev().map(|len| path[..len].to_vec()).find(|part| modules.contains(part))
    };
    let edges = files.iter().map(|source| {
        let own = module(source);
        let targets = imports(source, &own).iter().filter_map(target).collect::<BTreeSet<_>>();
        let others = targets.into_iter().filter(|target| !own.starts_with(target)).collect();
        (own, others)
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

#[test]
fn imports_have_no_cycles() {
    let graph = graph();
    assert!(graph.len() > 100 && graph.values().flatten().count() > 400, "too few imports parsed");
    let circles = graph.keys().filter_map(|from| {
        let mut way = vec![from.clone()];
        find_cycle(&graph, &mut way, &mut BTreeSet::new())
            .then(|| way.iter().map(|part| part.join("::")).collect::<Vec<_>>().join(" -> "))
    });
    assert_none(&circles.collect::<Vec<_>>());
}

#[test]
fn store_modules_import_only_lower_layers() {
    let room = |module: &Path| {
        let inner = module.strip_prefix(&["store".to_owned()]).and_then(|rest| rest.first());
        inner.map(|room| (STORE.iter().position(|known| known == room), room.clone()))
    };
    let mut complaints = Vec::new();
    for (module, others) in graph() {
        let Some((rank, name)) = room(&module) else { continue };
        if rank.is_none() {
            complaints.push(format!("store::{name} is missing from STORE_LAYERS"));
        }
        for (other, its_name) in others.iter().filter_map(room) {
            if other > rank {
                complaints.push(format!("{}: {name} may not import {its_name}", module.join("::")));
            }
        }
    }
    assert_none(&complaints);
}
