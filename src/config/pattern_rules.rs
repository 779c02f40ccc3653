//! Flags with a value for each topic or group: `PATTERN=VALUE` entries, and one bare value for all
//! other names. The first matching pattern applies, and `off` means no value. A pattern ignores
//! case, unless the list also has it in another case.

use std::fmt;
use std::str::FromStr;

use super::Invalid;
use super::topics::{Pattern, split};

pub(crate) trait RuleValue: FromStr<Err = Invalid> + fmt::Display {
    /// Fails if this value needs a pattern: the comma before it may have been meant as a part of
    /// the previous entry's value.
    fn check_bare(&self, _previous: Option<&Self>) -> Result<(), Invalid> {
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PatternRules<V> {
    rules: Vec<(Pattern, Option<V>)>,
    fallback: Option<Option<V>>,
}

impl<V> PatternRules<V> {
    pub(crate) fn all(value: Option<V>) -> Self {
        Self { rules: Vec::new(), fallback: Some(value) }
    }

    pub(crate) fn of(&self, name: &[u8]) -> Option<&V> {
        self.first_match(name).or(self.fallback.as_ref())?.as_ref()
    }

    /// The value of the first matching pattern. Ignores the bare value.
    pub(super) fn first_match(&self, name: &[u8]) -> Option<&Option<V>> {
        self.rules.get(self.position_of(name)?).map(|(_, value)| value)
    }

    fn position_of(&self, name: &[u8]) -> Option<usize> {
        let patterns = || self.rules.iter().map(|(pattern, _)| pattern);
        patterns().position(|pattern| {
            pattern.matches_any_case(name)
                && (pattern.matches(name) || !patterns().any(|it| it.differs_only_in_case(pattern)))
        })
    }

    /// Every value other than `off`.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.rules.iter().map(|(_, value)| value).chain(&self.fallback).flatten()
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.values().next().is_some()
    }

    /// The patterns that are not the first match of any of these names.
    pub(crate) fn unused_patterns(&self, names: &[&str]) -> Vec<&Pattern> {
        let used: Vec<_> = names.iter().filter_map(|it| self.position_of(it.as_bytes())).collect();
        let patterns = self.rules.iter().map(|(pattern, _)| pattern).enumerate();
        patterns.filter(|(at, _)| !used.contains(at)).map(|(_, pattern)| pattern).collect()
    }
}

impl<V> Default for PatternRules<V> {
    fn default() -> Self {
        Self { rules: Vec::new(), fallback: None }
    }
}

impl<V: RuleValue> PatternRules<V> {
    /// Fails if the bare value cannot be written after this many rules.
    fn check_bare_at(&self, position: usize) -> Result<(), Invalid> {
        let Some(Some(bare)) = &self.fallback else { return Ok(()) };
        bare.check_bare(self.rules[..position].last().and_then(|(_, value)| value.as_ref()))
    }
}

impl<V: RuleValue> FromStr for PatternRules<V> {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let value = |text: &str| (text != "off").then(|| text.parse()).transpose();
        let mut parsed = Self::default();
        let mut bare_position = 0;
        for entry in split(text)?.into_iter().map(str::trim) {
            match entry.split_once('=') {
                Some((pattern, text)) => {
                    parsed.rules.push((Pattern::new(pattern.trim())?, value(text.trim())?));
                }
                None if parsed.fallback.is_some() => {
                    return Err(Invalid(format!(
                        "{entry:?} is a second value without a pattern; only one is allowed, and \
                         every comma starts a new entry"
                    )));
                }
                None => {
                    parsed.fallback = Some(value(entry)?);
                    bare_position = parsed.rules.len();
                }
            }
        }
        parsed.check_bare_at(bare_position)?;
        Ok(parsed)
    }
}

impl<V: RuleValue> fmt::Display for PatternRules<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: &Option<V>| value.as_ref().map_or("off".to_owned(), V::to_string);
        let rules = self.rules.iter().map(|(pattern, value)| format!("{pattern}={}", text(value)));
        let mut entries: Vec<_> = rules.chain(self.fallback.iter().map(text)).collect();
        if self.check_bare_at(self.rules.len()).is_err() {
            // With the bare value first, the text can be parsed again.
            entries.rotate_right(1);
        }
        if entries.is_empty() { f.write_str("off") } else { f.write_str(&entries.join(",")) }
    }
}
