//! The manual's links, paths, flags, test names and figures refer to things that exist.

use std::path::Path;

use crate::lint::sources::{assert_none, documents, read, sources};

/// A script rewrites the benchmark page, but not the READMEs.
#[test]
fn readme_figures_match_the_benchmarks() {
    let benchmarks = read("docs/reference/benchmarks.md");
    let measured = table_after(&benchmarks, "## Steady order timeouts").into_iter().map(|row| {
        let [rate, lateness] = [row[1], row[6]].map(|it| it.split(['/', ';']).next().unwrap());
        let [send, cancel] = [row[3], row[4]].map(|it| it.split(" / ").nth(1).unwrap());
        // A README may go on with the page's further columns, which are the CPU times.
        format!("{rate} | {send} ms | {cancel} ms | {lateness} ms | {} |", row[7..].join(" | "))
    });
    let measured = Vec::from_iter(measured);
    for readme in ["README.md", "README.zh-CN.md"] {
        let text = read(readme);
        let rows = table_after(&text, "(docs/reference/benchmarks.md#steady-order-timeouts)");
        assert!(rows.len() >= 2, "{readme}");
        for row in rows {
            let figures = format!("{} |", row[1..].join(" | "));
            let is_measured = measured.iter().any(|it| it.starts_with(&figures));
            assert!(is_measured, "{readme}: {row:?} is outdated");
        }
    }
}

/// The cells of the first table after `mark`, without its header.
fn table_after<'a>(text: &'a str, mark: &str) -> Vec<Vec<&'a str>> {
    let (_, rest) = text.split_once(mark).unwrap();
    let lines = rest.lines().skip_while(|line| !line.starts_with('|'));
    let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn both_readmes_have_the_same_links_and_commands() {
    let outline = |name: &str| {
        let text = read(name);
        let mut items: Vec<_> = links(&text).filter(|it| !it.starts_with("README")).collect();
        let commands = text.lines().filter(|line| line.starts_with("    "));
        items.extend(commands.filter_map(|line| line.split(" #").next()).map(str::trim));
        items.into_iter().map(|item| item.replace(".zh-CN", "")).collect::<Vec<_>>()
    };
    assert_eq!(outline("README.zh-CN.md"), outline("README.md"));
    assert_eq!(outline("docs/README.zh-CN.md"), outline("docs/README.md"));
}

/// The code, the levels of the headings, and the links.
fn outline(text: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut is_fenced = false;
    for line in text.lines() {
        is_fenced ^= line.trim_start().starts_with("```");
        if is_fenced || line.starts_with("    ") {
            items.push(line.to_owned());
        } else if line.starts_with('#') {
            items.push(line.chars().take_while(|c| *c == '#').collect());
        } else {
            items.extend(links(line).map(|link| link.replace(".zh-CN", "")));
        }
    }
    items
}

#[test]
fn the_chinese_pages_have_the_same_headings_code_and_links() {
    let mut pages = documents();
    pages.retain(|(name, _)| name.starts_with("docs/guide/") && !name.contains(".zh-CN"));
    assert!(pages.len() > 20);
    for page in ["alternatives", "guarantees", "recipes"] {
        let name = format!("docs/reference/{page}.md");
        let english = read(&name);
        pages.push((name, english));
    }
    for (name, english) in pages {
        assert_eq!(outline(&read(&name.replace(".md", ".zh-CN.md"))), outline(&english), "{name}");
    }
}

#[test]
fn the_chinese_changelog_has_the_upgrade_steps_of_the_newest_entries() {
    let steps = |name: &str| {
        let text = read(name).replace("CHANGELOG.md#", "#");
        let entries = text.split("\n## ").skip(1).map(|entry| {
            let section = entry.split("\n### ").nth(1).unwrap_or_default();
            let release = entry.lines().next().map(str::to_owned);
            (release, outline(section), section.trim_end().lines().count())
        });
        Vec::from_iter(entries)
    };
    let chinese = steps("CHANGELOG.zh-CN.md");
    assert!(!chinese.is_empty());
    assert_eq!(chinese, steps("CHANGELOG.md")[..chinese.len()]);
}

#[test]
fn the_chinese_guarantees_have_every_promise_fault_and_limit() {
    let counts = |name: &str| {
        let text = read(name);
        let count = |mark: &str| text.lines().filter(|line| line.starts_with(mark)).count();
        [text.matches(". **").count(), count("- "), count("| ")]
    };
    let english = counts("docs/reference/guarantees.md");
    assert_eq!(counts("docs/reference/guarantees.zh-CN.md"), english);
}

/// Each rejected term of a line, with the glossary's term.
fn rejected_terms(line: &str) -> Vec<(&'static str, &'static str)> {
    let terms = [
        ("代理", "定时代理"),
        ("延误", "逾期"),
        ("迟到", "逾期"),
        ("超期", "逾期"),
        ("修改时间", "改期"),
        ("重新调度", "改期"),
        ("重新定时", "改期"),
        ("逾期时间", "逾期时长"),
        ("延时级别", "延时等级"),
        ("消费组", "消费者组"),
    ];
    // The second is a reverse proxy.
    let line = line.replace("定时代理", " ").replace("反向代理", " ");
    terms.into_iter().filter(|(rejected, _)| line.contains(*rejected)).collect()
}

#[test]
fn chinese_texts_use_the_terms_of_the_glossary() {
    assert!(rejected_terms("反向代理后的定时代理").is_empty());
    assert_eq!(rejected_terms("定时代理和备用代理"), [("代理", "定时代理")]);
    let mut texts = documents();
    texts.retain(|(name, _)| name.ends_with(".zh-CN.md"));
    let console = ["src/admin/console/zh.js", "src/admin/console/zh-conditions.js"];
    texts.extend(console.map(|name| (name.to_owned(), read(name))));
    let mut violations = Vec::new();
    for (name, text) in texts {
        for (index, line) in text.lines().enumerate() {
            for (rejected, term) in rejected_terms(line) {
                violations.push(format!("{name}:{}: write {term}, not {rejected}", index + 1));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn delivery_rules_name_existing_tests() {
    let page = read("docs/design/rule-tests.md");
    let tests: Vec<_> = sources("src").into_iter().chain(sources("tests")).collect();
    let (_, table) = page.split_once("| Rule |").unwrap();
    let names: Vec<_> = table.split('`').skip(1).step_by(2).collect();
    assert!(names.len() >= 25, "{names:?}");
    let exists = |name: &str| tests.iter().any(|it| it.text.contains(&format!("fn {name}()")));
    let missing = names.into_iter().filter(|name| !exists(name));
    assert_none(&missing.map(|name| format!("there is no test {name}")).collect::<Vec<_>>());
}

fn links(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|link| !link.contains("://"))
}

/// The anchors that GitHub derives from the headings of a page.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| line.starts_with('#')).map(|heading| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

#[test]
fn links_and_paths_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut broken = Vec::new();
    for (name, text) in documents() {
        let page = root.join(&name);
        for link in links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_anchor = |text: String| {
                // A translation declares the English anchors.
                text.contains(&format!("<a id=\"{anchor}\">"))
                    || anchors(&text).any(|it| it == anchor)
            };
            let is_valid = match anchor {
                "" => target.exists(),
                _ => std::fs::read_to_string(target).is_ok_and(has_anchor),
            };
            if !is_valid {
                broken.push(format!("{name}: {link}"));
            }
        }
        let words = text.split(['`', ' ', '\n', ',', ')', '(', ':', ';', '#']);
        let tops = ["src/", "tests/", "docs/", "deploy/", "benches/"];
        let paths = words.filter(|word| tops.iter().any(|top| word.starts_with(top)));
        // The design pages give source paths relative to `src/`.
        let modules = text.split([' ', '`', '\n']).filter(|word| {
            name.starts_with("docs/design/") && word.contains('/') && word.ends_with(".rs")
        });
        let exists = |path: &str| root.join(path).exists() || root.join("src").join(path).exists();
        let missing = paths.chain(modules).filter(|path| !exists(path.trim_end_matches('.')));
        broken.extend(missing.map(|path| format!("{name}: {path}")));
    }
    assert_none(&broken);
}

#[test]
fn guides_name_only_existing_flags() {
    // Flags of the project's scripts and of other programs.
    let others = [
        "--image",
        "--binary",
        "--locked",
        "--path",
        "--version",
        "--data-binary",
        "--fail-early",
        "--retry",
        "--retry-delay",
        "--retry-connrefused",
        "--set",
        "--reuse-values",
        "--cascade",
        "--csv",
    ];
    let reference = read("docs/reference/cli.md");
    let flags = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let is_flag = |word: &&str| word.starts_with("--") && !word.trim_matches('-').is_empty();
        words.filter(is_flag).map(str::to_owned).collect()
    };
    let known = flags(&reference);
    let mut unknown = Vec::new();
    for (name, text) in documents().iter().filter(|(name, _)| name.starts_with("docs/guide/")) {
        let named = flags(text).into_iter();
        let named = named.filter(|flag| !known.contains(flag) && !others.contains(&flag.as_str()));
        unknown.extend(named.map(|flag| format!("{name}: {flag}")));
    }
    assert_none(&unknown);
}
