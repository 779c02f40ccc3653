//! Compares the Chinese texts of the conditions and of the proxy's sentences with their sources.

use std::path::Path;

use test_support::conditions::{join_continued_lines, texts_by_code};

/// The sources of reasons, outcomes and warnings. Each of their sentences needs a translation.
const ORDINARY_SOURCES: [&str; 10] = [
    "src/admin/handlers/group_export.rs",
    "src/admin/handlers/overrides.rs",
    "src/admin/handlers/pauses.rs",
    "src/admin/handlers/series.rs",
    "src/admin/status/missing_brokers.rs",
    "src/timers/change.rs",
    "src/timers/describe.rs",
    "src/timers/timer.rs",
    "src/timers/undecided.rs",
    "src/transfer/restore/rules.rs",
];
const MIN_SENTENCE_WORDS: usize = 5;

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// What a translation must keep: `{placeholders}`, `--flags` and commands.
fn fixed_parts(text: &str) -> Vec<String> {
    let text = join_continued_lines(text);
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-{}".contains(it));
    let names = words.filter(|word| word.starts_with('{') || word.starts_with("--"));
    let commands = text.split('`').skip(1).step_by(2);
    let mut parts: Vec<_> = names.chain(commands).map(str::to_owned).collect();
    parts.sort();
    parts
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

/// The parts of a sentence between its placeholders and punctuation.
fn phrases(sentence: &str) -> impl Iterator<Item = &str> {
    let fixed = sentence.split('{').map(|it| it.split_once('}').map_or(it, |(_, after)| after));
    fixed.flat_map(|it| it.split([';', ':', '.'])).map(str::trim)
}

fn literals(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').skip(1).step_by(2)
}

/// The lines with strings in a Rust file, or in all below a directory, without comments and tests.
fn lines_with_strings(path: &Path) -> String {
    if path.is_dir() {
        let entries = path.read_dir().unwrap().map(|it| it.unwrap().path());
        let entries = entries.filter(|it| it.file_stem().is_some_and(|name| name != "tests"));
        return entries.map(|it| lines_with_strings(&it)).collect();
    }
    if path.extension().is_none_or(|it| it != "rs") {
        return String::new();
    }
    let source = join_continued_lines(&read(path));
    let code = source.lines().take_while(|it| *it != "mod tests {");
    code.filter(|it| it.contains('"') && !it.trim_start().starts_with("//")).collect()
}

#[test]
fn every_ordinary_sentence_of_the_proxy_is_translated() {
    let translations = read("src/admin/console/zh-proxy.js");
    for path in ORDINARY_SOURCES {
        let code = lines_with_strings(Path::new(path));
        let sentences = literals(&code).filter(|it| it.split(' ').count() >= MIN_SENTENCE_WORDS);
        let all = Vec::from_iter(sentences.flat_map(phrases));
        assert!(!all.is_empty(), "{path} has no sentences");
        let missing = Vec::from_iter(all.iter().filter(|it| !translations.contains(**it)));
        assert!(missing.is_empty(), "add these of {path} to zh-proxy.js: {missing:#?}");
    }
}

#[test]
fn every_translated_sentence_is_still_in_the_proxy() {
    let translations = read("src/admin/console/zh-proxy.js");
    let (translations, _) = translations.split_once("export const zhComposed").unwrap();
    let sources = lines_with_strings(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let english = literals(translations).filter(|it| it.is_ascii());
    let reworded = Vec::from_iter(english.flat_map(phrases).filter(|it| !sources.contains(*it)));
    assert!(reworded.is_empty(), "update these in zh-proxy.js: {reworded:#?}");
}
