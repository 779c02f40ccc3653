//! What the documents name is there, and what is there they name.

use std::path::Path;

use rocketmq_timer_proxy::cli;

use crate::lint::sources::{assert_none, documents, read, sources};

#[test]
fn the_documents_name_every_flag_and_every_metric() {
    let operating = read("docs/OPERATING.md");
    let command = cli::command();
    let arguments = command.find_subcommand("serve").unwrap().get_arguments();
    let flags: Vec<_> = arguments
        .filter(|argument| !argument.is_hide_set())
        .filter_map(|argument| Some(format!("`--{}", argument.get_long()?)))
        .collect();
    assert!(flags.iter().any(|flag| flag == "`--tls-cert"), "{flags:?}");
    let metrics = read("src/metrics.rs");
    // A field of the handles is named like its family.
    let kinds = ["Counter,", "Gauge,", "ByWhy,", "Histogram,"];
    let families: Vec<_> = metrics
        .lines()
        .filter_map(|line| line.trim().strip_prefix("pub ")?.split_once(": "))
        .filter(|(_, kind)| kinds.contains(kind))
        .map(|(name, _)| name)
        .collect();
    assert!(families.len() >= 20, "{families:?}");
    let unnamed = flags
        .iter()
        .filter(|flag| {
            !['`', ' ', '='].iter().any(|end| operating.contains(&format!("{flag}{end}")))
        })
        .map(|flag| format!("docs/OPERATING.md does not name {flag}`"));
    let unknown = families
        .iter()
        .filter(|family| !operating.contains(&format!("`{family}`")))
        .map(|family| format!("docs/OPERATING.md does not name `{family}`"));
    assert_none(&unnamed.chain(unknown).collect::<Vec<_>>());
}

/// The page is written anew by a script, and the README is not.
#[test]
fn the_figures_that_the_readme_repeats_are_those_of_the_benchmarks() {
    let (readme, benchmarks) = (read("README.md"), read("docs/BENCHMARKS.md"));
    let (_, repeated) = readme.split_once("On two cores it accepted ").unwrap();
    let (repeated, _) = repeated.split_once("\n\n").unwrap();
    let figures = repeated.split_whitespace().filter(|word| word.contains('.'));
    let figures: Vec<_> = figures.filter(|word| word.parse::<f64>().is_ok()).collect();
    assert_eq!(figures.len(), 4, "{figures:?}");
    let unseen = figures.iter().filter(|figure| !benchmarks.contains(&format!("| {figure}")));
    let unseen = unseen.map(|figure| format!("docs/BENCHMARKS.md has no {figure} in its table"));
    assert_none(&unseen.collect::<Vec<_>>());
}

/// A rule is held by tests, and they have the names that stand beside it.
#[test]
fn every_policy_names_tests_that_exist() {
    let policies = read("docs/POLICIES.md");
    let tests: Vec<_> = sources("src").into_iter().chain(sources("tests")).collect();
    let (_, held) = policies.split_once("held by").unwrap();
    let mut named = 0;
    let mut complaints = Vec::new();
    for test in held.split('`').skip(1).step_by(2) {
        named += 1;
        let function = format!("fn {}()", test.rsplit("::").next().unwrap());
        if !tests.iter().any(|source| source.text.contains(&function)) {
            complaints.push(format!("docs/POLICIES.md: there is no test {test}"));
        }
    }
    assert!(named >= 25, "{named}");
    assert_none(&complaints);
}

/// Files that stand in a text, `src/store/writer.rs` or `docs/STORE.md`, and pages that it leads to.
#[test]
fn every_file_that_a_document_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut complaints = Vec::new();
    for (name, text) in documents() {
        let dir = root.join(&name).parent().unwrap().to_owned();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        let links = links.filter(|link| !link.is_empty() && !link.contains("://"));
        let missing = links.filter(|link| !dir.join(link).exists());
        complaints.extend(missing.map(|link| format!("{name}: {link}")));
        let words = text.split(['`', ' ', '\n', ',', ')', '(', ':', ';', '#']);
        let paths = words.filter(|word| {
            let tops = ["src/", "tests/", "docs/", "deploy/", "benches/"];
            tops.iter().any(|top| word.starts_with(top)) && word.contains('.')
        });
        let missing = paths.filter(|path| !root.join(path.trim_end_matches('.')).exists());
        complaints.extend(missing.map(|path| format!("{name}: {path}")));
    }
    assert_none(&complaints);
}
