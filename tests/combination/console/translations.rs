//! Compares the Chinese texts of the conditions with their definitions.

use std::collections::BTreeMap;
use std::path::Path;

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// What a translation must keep: `{placeholders}`, `--flags` and commands.
fn fixed_parts(text: &str) -> Vec<String> {
    let text = Vec::from_iter(text.split("\\\n").map(str::trim_start)).concat();
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-{}".contains(it));
    let names = words.filter(|word| word.starts_with('{') || word.starts_with("--"));
    let commands = text.split('`').skip(1).step_by(2);
    let mut parts: Vec<_> = names.chain(commands).map(str::to_owned).collect();
    parts.sort();
    parts
}

/// The title and the remedy of each code. Both files write `code { title: "…", remedy: "…" }`.
fn texts_by_code(source: &str) -> BTreeMap<&str, [&str; 2]> {
    let mut all = BTreeMap::new();
    for (at, _) in source.match_indices("title: \"") {
        let head = source[..at].rsplit_once('{').unwrap().0;
        let code = head.split_whitespace().next_back().unwrap().trim_matches(['"', ':']);
        let mut literals = source[at..].split('"').skip(1).step_by(2);
        all.insert(code, [literals.next().unwrap(), literals.next().unwrap()]);
    }
    all
}

#[test]
fn every_condition_is_translated_with_the_same_placeholders() {
    let definitions = read("src/api/status/codes.rs");
    let translations = read("src/admin/console/zh-conditions.js");
    let english = texts_by_code(&definitions);
    let chinese = texts_by_code(&translations);
    assert_eq!(english.len(), definitions.matches("\" {\n").count(), "a code was not parsed");
    assert_eq!(fixed_parts(english["broker-unreachable"][0]), ["{broker}"]);
    assert_eq!(Vec::from_iter(chinese.keys()), Vec::from_iter(english.keys()));
    for (code, texts) in chinese {
        assert_eq!(texts.map(fixed_parts), english[code].map(fixed_parts), "{code}");
        assert!(texts.iter().all(|text| !text.is_ascii()), "{code}");
    }
}
