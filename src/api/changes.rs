//! Cancels and reschedules. Every kind of request reports its outcomes as [`Results`], which are
//! combined across proxies in one way.

mod queries;

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::queries::{
    CancelRangeQuery, ChangeByKeyQuery, ChangeByNameQuery, ChangeQuery,
};
use super::copies::SendIdentity;
use super::messages::{Delivered, MatchedBy};
use super::names::TopicAndName;
use super::recall::RecallCandidate;
use super::{Merge, is_default};
use crate::config::journal::parse_name;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Reschedule {
    pub(crate) due: Time,
}

/// A date with time zone, a duration from now, or epoch milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = "due must be a string or a whole number")]
pub(crate) enum Time {
    Text(String),
    Millis(i64),
}

/// The messages that a client recalls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Recall {
    pub(crate) topic: String,
    /// The unique key.
    pub(crate) key: String,
    /// The due time that the message was sent with.
    pub(crate) due_ms: Option<i64>,
    /// The broker name. Set only if the client used a recall handle.
    pub(crate) broker: Option<String>,
}

/// The outcome of a cancel or reschedule: `never` (cancelled), `moved` (rescheduled), `delivered`,
/// `maybe` (possibly delivered) or `undecided`. When combined, later values take precedence.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    #[serde(rename = "never")]
    Cancelled,
    #[serde(rename = "moved")]
    Rescheduled,
    Delivered,
    #[serde(rename = "maybe")]
    MaybeDelivered,
    /// Repeating the request is safe.
    #[default]
    #[serde(other)]
    Undecided,
}

impl Outcome {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Cancelled => "never",
            Self::Rescheduled => "moved",
            Self::Delivered => "delivered",
            Self::MaybeDelivered => "maybe",
            Self::Undecided => "undecided",
        }
    }
}

/// The outcome for one message.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessageResult {
    pub(crate) id: String,
    pub(crate) outcome: Outcome,
    /// When the message completed, if that was before this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delivered: Option<Delivered>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) accepted_ms: Option<i64>,
    /// The proxy no longer holds the message and has no history of it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) forgotten: bool,
    /// A later message with its name has replaced it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) replaced: bool,
    /// Set if the message is a series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) series: Option<Box<TopicAndName>>,
    /// A cancel has ended the series, so it has no further occurrences.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) series_ended: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
    /// The ids of the copies that a producer's retries have left. `outcome` covers them too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) copies: Vec<String>,
    /// Only between proxies: identifies the copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) send: Option<Box<SendIdentity>>,
}

impl MessageResult {
    /// A result that names no message.
    pub(crate) fn undecided(why: impl Into<String>) -> Self {
        Self { why: Some(why.into()), ..Self::default() }
    }

    /// Takes a copy's outcome if that is worse. An empty id stands for copies that may exist.
    pub(crate) fn include_copy(&mut self, copy: &Self) {
        if copy.id.is_empty() {
            return self.set_unconfirmed(copy.why.as_deref().unwrap_or_default());
        }
        self.copies.push(copy.id.clone());
        if copy.series_ended {
            self.series.clone_from(&copy.series);
            self.series_ended = true;
        }
        if copy.outcome > self.outcome {
            let cause = format!("this is the outcome of {}, a copy from a retried send", copy.id);
            self.why = Some(copy.why.iter().fold(cause, |cause, why| format!("{cause}: {why}")));
            self.outcome = copy.outcome;
            self.at.clone_from(&copy.at);
            self.delivered.clone_from(&copy.delivered);
            self.forgotten = false;
        }
    }

    /// Makes a success undecided.
    pub(crate) fn set_unconfirmed(&mut self, why: &str) {
        if self.outcome <= Outcome::Rescheduled {
            self.outcome = Outcome::Undecided;
            self.why = Some(why.to_owned());
        }
    }
}

/// A message that a proxy has handed off. Its new owner decides the outcome.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Transferred {
    pub(crate) id: String,
    pub(crate) to: String,
    /// Identifies the message instead of its id, if the id was not unique and has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) accepted_ms: Option<i64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Results {
    #[serde(default)]
    pub(crate) messages: Vec<MessageResult>,
    /// Only between proxies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) transferred: Vec<Transferred>,
    /// Only between proxies: imported messages that have completed and whose tag is no longer
    /// known. They count if their former owner reports them as a match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) candidates: Vec<MessageResult>,
}

impl Transferred {
    const CLUSTER_PREFIX: &'static str = "the cluster at ";
    /// In place of a [`Self::cluster`] whose address is no longer known.
    pub(crate) const UNNAMED_CLUSTER: &'static str = "a 5.x cluster";

    /// The owner of a message that was migrated to the timers of stock brokers.
    pub(crate) fn cluster(namesrv: &str) -> String {
        format!("{}{namesrv}", Self::CLUSTER_PREFIX)
    }

    /// Whether `owner` is a [`Self::cluster`], which no request can reach.
    pub(crate) fn is_cluster(owner: &str) -> bool {
        owner.starts_with(Self::CLUSTER_PREFIX) || owner == Self::UNNAMED_CLUSTER
    }

    /// Formats `to`. Address and store id share one string because the history has only one field.
    pub(crate) fn owner(address: &str, store: Option<&str>) -> String {
        store.map_or_else(|| address.to_owned(), |store| format!("{address} (store {store})"))
    }

    pub(crate) fn store(&self) -> Option<&str> {
        self.to.rsplit_once(" (store ")?.1.strip_suffix(')')
    }

    /// The result if no proxy can report on the message any more.
    fn maybe_delivered(&self, why: String) -> MessageResult {
        let (id, accepted_ms) = (self.id.clone(), self.accepted_ms);
        let outcome = Outcome::MaybeDelivered;
        MessageResult { id, outcome, why: Some(why), accepted_ms, ..MessageResult::default() }
    }
}

impl Results {
    /// One result that names no message.
    pub(crate) fn without_id(outcome: Outcome, why: Option<String>) -> Self {
        let result = MessageResult { outcome, why, ..MessageResult::default() };
        Self { messages: vec![result], ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// The result that applies to the request as a whole.
    pub(crate) fn worst(&self) -> Option<&MessageResult> {
        self.messages.iter().max_by_key(|result| result.outcome)
    }

    pub(crate) fn has(&self, outcome: Outcome) -> bool {
        self.messages.iter().any(|it| it.outcome == outcome)
    }

    pub(crate) fn has_rescheduled(&self) -> bool {
        self.has(Outcome::Rescheduled)
    }

    /// Whether a result identifies a message. One without an id represents unconfirmed cancels.
    pub(crate) fn names_message(&self) -> bool {
        !self.transferred.is_empty() || self.messages.iter().any(|it| !it.id.is_empty())
    }

    pub(crate) fn label(&mut self, proxy: &str) {
        self.messages.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.messages.extend(other.messages);
        self.transferred.extend(other.transferred);
        self.candidates.extend(other.candidates);
    }

    /// Drops the delivered messages of one name, except the newest message. Delivery frees a name,
    /// so they are unrelated to this request.
    pub(crate) fn drop_earlier_deliveries(&mut self) {
        self.match_transfers();
        let latest_ms = self.messages.iter().filter_map(|it| it.accepted_ms).max();
        self.messages.retain(|it| it.outcome != Outcome::Delivered || it.accepted_ms >= latest_ms);
    }

    /// After a successful reschedule, drops the messages that it was not meant for: those that are
    /// replaced, and the cancelled ones of a key or name. Any proxy may still have such a result.
    pub(crate) fn drop_predecessors(&mut self, by: MatchedBy) {
        if !self.has_rescheduled() {
            return;
        }
        self.messages.retain(|it| !it.replaced);
        if by == MatchedBy::Key {
            self.messages.retain(|it| it.outcome != Outcome::Cancelled);
        }
    }

    /// Drops each transferred message whose new owner has reported on it.
    pub(crate) fn match_transfers(&mut self) {
        if self.transferred.is_empty() {
            return;
        }
        let transferred: HashSet<_> = self.transferred.iter().map(|it| &it.id).collect();
        self.messages.extend(self.candidates.extract_if(.., |it| transferred.contains(&it.id)));
        let ids: HashSet<_> = self.messages.iter().map(|it| &it.id).collect();
        let times: HashSet<_> = self.messages.iter().filter_map(|it| it.accepted_ms).collect();
        self.transferred.retain(|it| match it.accepted_ms {
            Some(accepted_ms) => !times.contains(&accepted_ms),
            None => !ids.contains(&it.id),
        });
    }

    /// Adds the results of a retry, for messages that the first attempt missed during a transfer.
    pub(crate) fn add_retry(&mut self, retry: Self) {
        if self.transferred.is_empty() {
            return;
        }
        let known: HashSet<_> = self.messages.iter().map(|it| it.id.clone()).collect();
        self.messages.extend(
            retry.messages.into_iter().filter(|it| it.id.is_empty() || !known.contains(&it.id)),
        );
        self.match_transfers();
    }

    /// Leaves one result per message. A message whose owner has not reported is undecided.
    pub(crate) fn finish(&mut self) {
        self.candidates.clear();
        self.messages.iter_mut().for_each(|it| it.send = None);
        self.messages.extend(self.transferred.drain(..).map(|Transferred { id, to, .. }| {
            let why = format!("transferred to the proxy at {to}, which gave no result for it. Retry; if that does not help, \
                 send the request there, by its unique key or with a new preview");
            MessageResult { id, why: Some(why), ..MessageResult::default() }
        }));
        if self.messages.len() < 2 {
            return;
        }
        // One proxy may know only the id of a migrated message that another one describes.
        let is_maybe = |it: &MessageResult| it.outcome == Outcome::MaybeDelivered && !it.forgotten;
        let described = self.messages.iter().filter(|it| is_maybe(it) && it.accepted_ms.is_some());
        let described: HashSet<_> = described.map(|it| it.id.clone()).collect();
        self.messages
            .retain(|it| !is_maybe(it) || it.accepted_ms.is_some() || !described.contains(&it.id));
        // Keep the worst outcome of each message. Results without history have lowest priority.
        let mut all: Vec<_> = self.messages.drain(..).enumerate().collect();
        all.sort_by_key(|(_, it)| (it.forgotten, std::cmp::Reverse(it.outcome)));
        let mut seen = HashSet::new();
        all.retain(|(_, it)| seen.insert((it.id.clone(), it.accepted_ms)));
        all.sort_by_key(|(position, _)| *position);
        self.messages.extend(all.into_iter().map(|(_, result)| result));
    }

    /// Resolves messages whose owner has left permanently. Requires results from all proxies.
    pub(crate) fn settle_departed(&mut self, has_left: impl Fn(&str) -> bool) {
        for it in self.transferred.iter().filter(|it| it.store().is_some_and(&has_left)) {
            let why = format!("no proxy holds it, and its last owner has left: {}", it.to);
            self.messages.push(it.maybe_delivered(why));
        }
        self.match_transfers();
    }

    /// Resolves messages that moved in a takeover and are unknown to the journal's owner. Requires
    /// results from the owners of all journals.
    pub(crate) fn settle_taken_over(&mut self) {
        // A takeover records the new owner's name, whereas an evacuation records an address.
        for it in self.transferred.extract_if(.., |it| parse_name(&it.to).is_ok()) {
            let why = format!(
                "it has completed since {} took it over, but no history records its outcome",
                it.to
            );
            self.messages.push(MessageResult { forgotten: true, ..it.maybe_delivered(why) });
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Changed {
    pub(crate) by: MatchedBy,
    #[serde(flatten)]
    pub(crate) results: Results,
    /// False if an outcome is undecided, if `more` is set, or if a proxy gave no result and may
    /// hold further matches.
    #[serde(default)]
    pub(crate) complete: bool,
    /// More messages match than one request handles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) more: Option<bool>,
    /// The new due time, if a message was rescheduled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due: Option<String>,
    /// The backup file of a cancel by time range, in each proxy's data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) saved: Option<String>,
    /// The id of a bulk cancel's backup at all proxies, which `undo` takes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) undo: Option<String>,
    /// The confirmation tokens that were recognized.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) confirmed: Vec<String>,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Changed {
    pub(crate) fn new(by: MatchedBy, results: Results) -> Self {
        Self {
            by,
            results,
            complete: false,
            more: None,
            due: None,
            saved: None,
            undo: None,
            confirmed: Vec::new(),
            warning: None,
        }
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.more != Some(true)
            && self.results.messages.iter().all(|it| it.outcome != Outcome::Undecided)
    }
}

impl Merge for Changed {
    fn merge(&mut self, other: Self) {
        self.by = self.by.min(other.by);
        self.results.extend(other.results);
        self.more = self.more.max(other.more);
        self.confirmed.extend(other.confirmed);
        super::combine(&mut self.saved, other.saved, |own, other| format!("{own}, {other}"));
    }

    fn label(&mut self, proxy: &str) {
        self.results.label(proxy);
        self.saved = self.saved.take().map(|file| format!("{file} ({proxy})"));
    }
}

/// The results of a bulk cancel, in the order of its lines. Users get them as lines of text.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BulkResults(pub(crate) Vec<LineResult>);

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct LineResult {
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) results: Results,
    /// A proxy holds too many messages that match the line, and has cancelled none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) many: bool,
}

impl LineResult {
    pub(crate) fn as_str(&self) -> &'static str {
        match self.results.worst() {
            _ if self.many => "many",
            Some(result) => result.outcome.as_str(),
            None => "unknown",
        }
    }
}

impl Merge for BulkResults {
    fn merge(&mut self, other: Self) {
        let missing =
            LineResult { results: Results::without_id(Outcome::Undecided, None), many: false };
        for (own, other) in
            self.0.iter_mut().zip(other.0.into_iter().chain(std::iter::repeat(missing)))
        {
            own.results.extend(other.results);
            own.many |= other.many;
        }
    }
}

/// The summary of a recall.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecallOutcome {
    #[default]
    Unknown,
    /// A message has the handle's key, but another due time or broker.
    #[serde(rename = "another")]
    Mismatch,
    #[serde(rename = "back")]
    Cancelled,
    Undecided,
    Late,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Recalled {
    pub(crate) outcome: RecallOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(flatten)]
    pub(crate) results: Results,
    /// The candidates for the recall. Only in response to the `select` step.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) selected: Vec<RecallCandidate>,
}

impl Recalled {
    /// `if_empty` is the outcome without any result.
    pub(crate) fn new(results: Results, if_empty: RecallOutcome) -> Self {
        let Some(worst) = results.worst() else {
            return Self { outcome: if_empty, results, ..Self::default() };
        };
        let why = match (worst.outcome, &worst.at) {
            (Outcome::Delivered, Some(at)) => format!("it was delivered at {at}"),
            _ => worst.why.clone().unwrap_or_default(),
        };
        let cancelled =
            results.messages.iter().filter(|it| it.outcome == Outcome::Cancelled).count();
        let (outcome, why) = match worst.outcome {
            Outcome::Cancelled => (RecallOutcome::Cancelled, None),
            Outcome::Undecided | Outcome::Rescheduled => (RecallOutcome::Undecided, Some(why)),
            _ if cancelled == 0 => (RecallOutcome::Late, Some(format!("too late: {why}"))),
            _ => (
                RecallOutcome::Late,
                Some(format!("too late: {why}; other copies cancelled: {cancelled}")),
            ),
        };
        Self { outcome, why, results, ..Self::default() }
    }
}

impl Merge for Recalled {
    fn merge(&mut self, other: Self) {
        self.outcome = self.outcome.max(other.outcome);
        self.selected.extend(other.selected);
        self.results.extend(other.results);
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Cancelled, Delivered, MaybeDelivered, Undecided};
    use super::*;

    fn result(id: &str, outcome: Outcome) -> MessageResult {
        MessageResult { id: id.into(), outcome, accepted_ms: Some(1), ..MessageResult::default() }
    }

    fn finished(
        messages: Vec<MessageResult>,
        transferred: &[&str],
        retry: Vec<MessageResult>,
    ) -> Vec<Outcome> {
        let transferred = transferred.iter().map(|&id| Transferred {
            id: id.into(),
            to: id.into(),
            ..Transferred::default()
        });
        let mut results = Results {
            messages,
            transferred: transferred.collect(),
            candidates: vec![result("c", Delivered)],
        };
        results.match_transfers();
        results.add_retry(Results { messages: retry, ..Results::default() });
        results.finish();
        results.messages.iter().map(|it| it.outcome).collect()
    }

    #[test]
    fn a_transferred_message_is_undecided_until_its_owner_reports() {
        let (a, b) = (|| result("a", Cancelled), || result("b", Cancelled));
        assert_eq!(finished(vec![], &["c"], vec![]), [Delivered]);
        assert_eq!(finished(vec![a()], &["a"], vec![]), [Cancelled]);
        assert_eq!(finished(vec![a()], &["b"], vec![a()]), [Cancelled, Undecided]);
        assert_eq!(finished(vec![a()], &["b"], vec![a(), b()]), [Cancelled, Cancelled]);
    }

    #[test]
    fn worst_known_outcome_takes_precedence() {
        let forgotten = MessageResult { forgotten: true, ..result("a", MaybeDelivered) };
        for (other, expected) in [
            (result("a", Undecided), Undecided),
            (result("a", Delivered), Delivered),
            (forgotten, Cancelled),
        ] {
            assert_eq!(finished(vec![result("a", Cancelled), other], &[], vec![]), [expected]);
        }
    }

    #[test]
    fn missing_results_and_unknown_outcomes_are_undecided() {
        let mut bulk: BulkResults = serde_json::from_str(r#"[{}, {"many": true}, {}]"#).unwrap();
        bulk.merge(serde_json::from_str("[{}, {}]").unwrap());
        let outcomes: Vec<_> = bulk.0.iter().map(LineResult::as_str).collect();
        assert_eq!(outcomes, ["unknown", "many", "undecided"]);
        let newer =
            br#"{"by": "id", "messages": [{"id": "a", "outcome": "novel", "x": 1}], "y": 1}"#;
        let newer: Changed = serde_json::from_slice(newer).unwrap();
        assert_eq!(newer.results.worst().unwrap().outcome, Undecided);
        for outcome in [Cancelled, Outcome::Rescheduled, Delivered, MaybeDelivered, Undecided] {
            assert_eq!(serde_json::to_value(outcome).unwrap(), outcome.as_str());
        }
    }
}
