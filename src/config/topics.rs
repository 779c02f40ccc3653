//! Topic patterns: `*` matches any text and `?` one character. A namespaced topic (`INST%topic`) is
//! matched including its namespace.

use std::fmt;

use wildmatch::WildMatch;

use super::Invalid;

/// A longer list is probably a mistake.
const MAX_ENTRIES: usize = 256;
/// The longest topic name that a broker accepts.
const MAX_TOPIC_LEN: usize = 255;

/// A topic name with optional wildcards.
#[derive(Debug, Clone, PartialEq)]
pub struct Pattern {
    text: String,
    glob: WildMatch,
    any_case: WildMatch,
}

impl Pattern {
    /// Parses a pattern, which may contain only topic name characters and wildcards.
    pub fn new(text: &str) -> Result<Self, Invalid> {
        if !Self::is_valid(text) {
            return Err(Invalid(format!(
                "{text:?} is not a valid topic pattern; use 1 to {MAX_TOPIC_LEN} letters, digits or the \
                 characters % | - _, with * for any text and ? for one character, as in orders-*"
            )));
        }
        let (glob, any_case) = (WildMatch::new(text), WildMatch::new_case_insensitive(text));
        Ok(Self { text: text.to_owned(), glob, any_case })
    }

    pub(super) fn is_valid(text: &str) -> bool {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"%|-_*?".contains(&b);
        (1..=MAX_TOPIC_LEN).contains(&text.len()) && text.bytes().all(is_allowed)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(super) fn has_wildcard(&self) -> bool {
        self.text.contains(['*', '?'])
    }

    /// Whether it certainly matches every topic that `other` matches.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        // Only a `*` matches the other's `*`, but a `?` would take it for one character.
        let is_comparable = !self.text.contains('?') || !other.text.contains('*');
        self.text == other.text || (is_comparable && self.glob.matches(&other.text))
    }

    /// Whether the entire topic name matches.
    pub fn matches(&self, topic: &[u8]) -> bool {
        self.glob.matches(&String::from_utf8_lossy(topic))
    }

    /// Like [`Self::matches`], but ignores case.
    pub(crate) fn matches_any_case(&self, topic: &[u8]) -> bool {
        self.matches(topic) || self.any_case.matches(&String::from_utf8_lossy(topic))
    }

    pub(super) fn differs_only_in_case(&self, other: &Self) -> bool {
        self.text != other.text && self.text.eq_ignore_ascii_case(&other.text)
    }
}

impl Eq for Pattern {}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A comma-separated list of patterns, possibly empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicPatterns(Vec<Pattern>);

impl TopicPatterns {
    /// Whether any pattern matches.
    pub fn matches(&self, topic: &[u8]) -> bool {
        self.0.iter().any(|pattern| pattern.matches(topic))
    }

    /// For a list that would break a promise if it missed a topic.
    pub(crate) fn matches_any_case(&self, topic: &[u8]) -> bool {
        self.0.iter().any(|pattern| pattern.matches_any_case(topic))
    }
}

impl std::str::FromStr for TopicPatterns {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        split(text)?.into_iter().map(Pattern::new).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for TopicPatterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        join(&self.0, f)
    }
}

/// Splits a comma-separated list and checks its length.
pub(super) fn split(text: &str) -> Result<Vec<&str>, Invalid> {
    let entries: Vec<_> = text.split(',').collect();
    match entries.len() {
        count if count > MAX_ENTRIES => {
            Err(Invalid(format!("{count} entries exceed the maximum of {MAX_ENTRIES}")))
        }
        _ => Ok(entries),
    }
}

pub(super) fn join<T: fmt::Display>(entries: &[T], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for (i, entry) in entries.iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        write!(f, "{comma}{entry}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_whole_topic() {
        for (patterns, topic, matches) in [
            ("orders", "orders", true),
            ("orders", "orders2", false),
            ("orders", "Orders", false),
            ("orders*", "orders", true),
            ("orders-?", "orders-1", true),
            ("orders-?", "orders-", false),
            ("orders-?", "orders-12", false),
            ("orders", "INST_1%orders", false),
            ("*%orders", "INST_1%orders", true),
            ("INST_1%*", "INST_1%orders", true),
            ("INST_1%orders", "INST_1%orders", true),
            ("*", "anything", true),
            ("a,b*,c", "bcd", true),
            ("a,b*,c", "d", false),
            ("", "", false),
            ("", "a", false),
        ] {
            let parsed: TopicPatterns = patterns.parse().unwrap();
            assert_eq!(parsed.matches(topic.as_bytes()), matches, "{patterns} {topic}");
            assert_eq!(parsed.to_string(), patterns);
        }
        let any: TopicPatterns = "T?".parse().unwrap();
        assert!(any.matches(b"T\xFF"), "invalid UTF-8 must also match");
    }

    #[test]
    fn rejects_invalid_patterns() {
        let long = "t".repeat(256);
        for (text, expected) in [
            (",", "\"\""),
            ("a,", "\"\""),
            ("a, b", "\" b\""),
            ("a;b", "\"a;b\""),
            ("a=1s", "\"a=1s\""),
            ("[ab]", "\"[ab]\""),
            ("é", "\"é\""),
            (&long, "tttt"),
        ] {
            let error = text.parse::<TopicPatterns>().unwrap_err().to_string();
            assert!(error.contains(expected) && error.contains("orders-*"), "{error}");
        }
        let many = vec!["t"; 257].join(",");
        let error = many.parse::<TopicPatterns>().unwrap_err().to_string();
        assert_eq!(error, "257 entries exceed the maximum of 256");
    }
}
