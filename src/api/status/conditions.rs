//! A condition is one thing that is wrong with a proxy. `status`, the console, `/ready`, the metrics
//! and the alerts all report the same list of them.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::codes::{ConditionCode, Severity};
use crate::api::{combine, is_default};
use crate::util::shell::fill_command;

/// What a condition concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ConditionParams {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
}

/// One thing that is wrong with a proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Condition {
    /// The same for as long as the condition lasts, and at every proxy that has it.
    pub(crate) id: String,
    /// For example `broker-unreachable`. Later releases add codes.
    #[schema(value_type = String)]
    pub(crate) code: ConditionCode,
    pub(crate) params: ConditionParams,
    pub(crate) severity: Severity,
    pub(crate) title: String,
    /// What was observed, such as a broker's error.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) detail: String,
    pub(crate) remedy: String,
    /// The number of affected messages or records, if it is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) count: u64,
    /// The rate limit that causes it, per second and proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit: Option<u32>,
    /// When a pause ends, or the earliest end of the backlog at a rate limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ends_ms: Option<i64>,
    /// The id of the condition that is the root cause of this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) caused_by: Option<String>,
    /// The proxies that report it. Only with peers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) proxies: Vec<String>,
}

impl ConditionParams {
    pub(crate) fn of_broker(broker: &str) -> Self {
        Self { broker: Some(broker.to_owned()), ..Self::default() }
    }

    pub(crate) fn of_peer(peer: &str) -> Self {
        Self { peer: Some(peer.to_owned()), ..Self::default() }
    }

    pub(crate) fn of_queue(journal: &str, broker: &str) -> Self {
        Self { journal: Some(journal.to_owned()), ..Self::of_broker(broker) }
    }

    /// The names and values of those that are set.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let Self { broker, topic, journal, peer } = self;
        let all = [("broker", broker), ("topic", topic), ("journal", journal), ("peer", peer)];
        all.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)))
    }

    fn value_of(&self, name: &str) -> &str {
        self.pairs().find(|(it, _)| *it == name).map_or("?", |(_, value)| value)
    }

    /// Substitutes the parameters into `template`, and quotes them in its backquoted commands.
    fn fill(&self, template: &str) -> String {
        let mut parts = Vec::new();
        for (at, part) in template.split('`').enumerate() {
            if at % 2 == 1 {
                parts.push(fill_command(part, |name| self.value_of(name)));
            } else {
                parts.push(self.fill_prose(part));
            }
        }
        parts.join("`")
    }

    /// Braces inside a value are not expanded.
    fn fill_prose(&self, template: &str) -> String {
        let parts = template.split(['{', '}']).enumerate();
        parts.map(|(at, part)| if at % 2 == 1 { self.value_of(part) } else { part }).collect()
    }
}

impl ConditionCode {
    /// A condition of the whole proxy.
    pub(crate) fn condition(self) -> Condition {
        self.about(ConditionParams::default())
    }

    pub(crate) fn about(self, params: ConditionParams) -> Condition {
        let definition = self.definition();
        let query =
            form_urlencoded::Serializer::new(String::new()).extend_pairs(params.pairs()).finish();
        Condition {
            id: format!("{}?{query}", definition.name).trim_end_matches('?').to_owned(),
            code: self,
            severity: definition.severity,
            title: params.fill(definition.title),
            detail: String::new(),
            remedy: params.fill(definition.remedy),
            params,
            count: 0,
            limit: None,
            ends_ms: None,
            caused_by: None,
            proxies: Vec::new(),
        }
    }
}

impl Condition {
    #[must_use]
    pub(crate) fn with_detail(self, detail: impl ToString) -> Self {
        Self { detail: detail.to_string(), ..self }
    }

    #[must_use]
    pub(crate) fn with_count(self, count: u64) -> Self {
        Self { count, ..self }
    }

    /// Whether it is a cause that needs an operator.
    pub(crate) fn is_problem(&self) -> bool {
        self.caused_by.is_none() && self.severity != Severity::Info
    }

    /// The condition in one line.
    pub(crate) fn sentence(&self) -> String {
        match self.detail.as_str() {
            "" => format!("{}. {}", self.title, self.remedy),
            detail => format!("{}: {detail}", self.title),
        }
    }

    /// Adds another report of the same condition.
    pub(crate) fn absorb(&mut self, other: Self) {
        self.severity = self.severity.min(other.severity);
        self.count = self.count.saturating_add(other.count);
        combine(&mut self.limit, other.limit, Ord::max);
        combine(&mut self.ends_ms, other.ends_ms, Ord::max);
        if self.detail.is_empty() {
            self.detail = other.detail;
        } else if self.proxies == other.proxies && !self.detail.contains(&other.detail) {
            self.detail = format!("{}; {}", self.detail, other.detail);
        }
        self.proxies.extend(other.proxies);
        self.proxies.dedup();
    }
}

/// A fault of a topic explains its effects at every proxy, even if only one has noticed it.
fn share_topic_causes(conditions: &mut [Condition]) {
    let of_topics = || conditions.iter().filter(|it| it.params.topic.is_some());
    let ids: HashSet<&String> = of_topics().map(|it| &it.id).collect();
    let mut causes: HashMap<String, String> = HashMap::new();
    for effect in of_topics() {
        if let Some(cause) = effect.caused_by.as_ref().filter(|it| ids.contains(it)) {
            causes.insert(effect.id.clone(), cause.clone());
        }
    }
    let mut inherited: Vec<(&String, Severity)> = Vec::new();
    for effect in &mut *conditions {
        let first = causes.get(effect.caused_by.as_ref().unwrap_or(&effect.id));
        let chain = std::iter::successors(first, |id| causes.get(id.as_str()));
        if let Some(root) = chain.take(causes.len()).last() {
            effect.caused_by = Some(root.clone());
            inherited.push((root, effect.severity));
        }
    }
    for (root, severity) in inherited {
        for cause in conditions.iter_mut().filter(|it| it.id == *root) {
            cause.severity = cause.severity.min(severity);
        }
    }
}

/// Joins equal conditions with equal causes. Sorts causes before effects, and then by severity.
pub(crate) fn consolidate(conditions: &mut Vec<Condition>) {
    share_topic_causes(conditions);
    conditions.sort_by(|a, b| (&a.id, &a.caused_by).cmp(&(&b.id, &b.caused_by)));
    conditions.dedup_by(|later, first| {
        let is_same = later.id == first.id && later.caused_by == first.caused_by;
        if is_same {
            first.absorb(later.clone());
        }
        is_same
    });
    conditions.sort_by_key(|it| (it.caused_by.is_some(), it.severity, it.code));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::shell::tests::{AWKWARD_VALUES, split};

    /// The words that a program must receive for a command whose parameters are all `value`.
    fn expected_words(template: &str, value: &str) -> Vec<String> {
        let mut words: Vec<String> = Vec::new();
        for word in template.split(' ') {
            if !word.contains('{') {
                words.push(word.to_owned());
            } else if !value.starts_with('-') {
                words.push(value.to_owned());
            } else if let Some(flag) = words.last_mut().filter(|it| it.starts_with("--")) {
                *flag = format!("{flag}={value}");
            } else if word == "{broker}" {
                words.push("BROKER".to_owned());
            } else {
                assert_eq!(
                    word, "{topic}",
                    "only a topic or a broker may be positional: {template}"
                );
                words.push(format!("--topic={value}"));
            }
        }
        words
    }

    #[test]
    fn the_commands_of_every_remedy_keep_their_values() {
        let mut checked = 0;
        for value in AWKWARD_VALUES {
            let some = || Some(value.to_owned());
            let params =
                ConditionParams { broker: some(), topic: some(), journal: some(), peer: some() };
            for code in ConditionCode::ALL {
                let remedy = code.about(params.clone()).remedy;
                let parts = code.definition().remedy.split('`').zip(remedy.split('`'));
                for (template, command) in parts.skip(1).step_by(2) {
                    if template.contains('{') {
                        assert_eq!(split(command), expected_words(template, value), "{command}");
                        checked += 1;
                    }
                }
            }
        }
        assert!(checked >= 6 * AWKWARD_VALUES.len(), "{checked}");
    }

    #[test]
    fn a_name_is_not_read_as_a_placeholder() {
        let params = ConditionParams::of_queue("{broker}", "x&y");
        let condition = ConditionCode::JournalOrphaned.about(params);
        assert_eq!(condition.title, "Journal {broker} on broker x&y has no owner");
        assert_eq!(condition.id, "journal-orphaned?broker=x%26y&journal=%7Bbroker%7D");
    }

    #[test]
    fn a_code_of_a_later_release_keeps_its_texts() {
        let json = serde_json::to_string(&ConditionCode::Damage.condition()).unwrap();
        let later: Condition = serde_json::from_str(&json.replace("damage", "new")).unwrap();
        assert_eq!(later.code, ConditionCode::Other);
        assert_eq!(later.title, "Corrupt records were found on disk");
    }

    #[test]
    fn a_quota_is_one_problem_if_only_one_proxy_has_rejected_a_send() {
        let params = ConditionParams { topic: Some("Orders".into()), ..ConditionParams::default() };
        let rejected = ConditionCode::QuotaExceeded.about(params.clone());
        let full = ConditionCode::TopicQuota.about(params);
        let effect = Condition { caused_by: Some(rejected.id.clone()), ..full.clone() };
        let mut all = vec![full, rejected, effect];
        consolidate(&mut all);
        let rows = Vec::from_iter(all.iter().map(|it| (it.code, it.caused_by.is_some())));
        assert_eq!(
            rows,
            [(ConditionCode::QuotaExceeded, false), (ConditionCode::TopicQuota, true)]
        );
    }

    #[test]
    fn a_condition_without_a_cause_at_one_proxy_is_not_hidden_by_another() {
        let report = |proxy: &str, caused_by: Option<&str>| Condition {
            caused_by: caused_by.map(Into::into),
            proxies: vec![proxy.to_owned()],
            ..ConditionCode::CommitsOpen.condition().with_count(2)
        };
        let mut all = vec![report("a", Some("disk-full")), report("b", None), report("c", None)];
        consolidate(&mut all);
        let rows: Vec<_> = all.iter().map(|it| (it.count, it.proxies.join(","))).collect();
        assert_eq!(rows, [(4, "b,c".to_owned()), (2, "a".to_owned())]);
    }
}
