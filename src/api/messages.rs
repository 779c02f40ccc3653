//! Lookups and lists of messages. Ids are strings, because scripts read large numbers as floats.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::series::{DescribedRun, SeriesPause};
use super::{Merge, is_default};
use crate::domain::actor::DescribedActor;
use crate::domain::ending::EndedAs;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct KeyQuery {
    pub(crate) topic: Option<String>,
    /// One of the message's keys, or its unique key. Also finds completed messages.
    #[param(pattern = "^[^ ]+$")]
    pub(crate) key: String,
    /// With `key`: only messages with this tag.
    pub(crate) tag: Option<String>,
    /// With `key` or `name`: include properties and bodies.
    pub(crate) body: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct NameQuery {
    pub(crate) topic: Option<String>,
    /// The message's `SCHEDULE_NAME`. Also finds each proxy's latest 100 completed messages.
    #[param(pattern = "^[^ ]+$", max_length = 128)]
    pub(crate) name: String,
    pub(crate) body: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct IdQuery {
    /// Include the properties and the body.
    pub(crate) body: Option<bool>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListQuery {
    #[param(inline)]
    pub(crate) state: Option<StateFilter>,
    /// Messages per page: 1 to 10000, default 100.
    #[param(minimum = 1, maximum = 10000)]
    pub(crate) limit: Option<usize>,
    /// The `next` value of the previous page.
    pub(crate) after: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StateFilter {
    Pending,
    Overdue,
    InFlight,
    Parked,
    Delivered,
    Cancelled,
    Replaced,
    Expired,
    InDoubt,
    Series,
}

impl StateFilter {
    pub(crate) fn is_completed(self) -> bool {
        matches!(self, Self::Delivered | Self::Cancelled | Self::Replaced | Self::Expired)
    }
}

/// How the id or key in the request was interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum MatchedBy {
    /// The id from `SendResult.getOffsetMsgId()`.
    Id,
    /// The unique key from `SendResult.getMsgId()`.
    UniqueKey,
    RecallHandle,
    Filter,
    #[serde(other)]
    Key,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MessageState {
    #[default]
    Pending,
    Overdue,
    InFlight,
    Parked,
    Delivered,
    Cancelled,
    #[serde(rename = "moved")]
    Transferred,
    /// No longer held here, and the history does not say why.
    Ended,
    /// Part of an unresolved handoff.
    #[serde(other)]
    InDoubt,
}

impl MessageState {
    pub(crate) fn is_held(self) -> bool {
        !matches!(self, Self::Delivered | Self::Cancelled | Self::Transferred | Self::Ended)
    }
}

/// The rule and the state of a series.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Series {
    /// Its `SCHEDULE_REPEAT`.
    pub(crate) repeat: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) until: Option<String>,
    /// Up to three occurrences after the one at `due`. Empty once the series has ended.
    pub(crate) next: Vec<String>,
    /// The time of its latest registration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) registered: Option<String>,
    /// Up to five, newest first.
    #[serde(default)]
    pub(crate) runs: Vec<DescribedRun>,
    /// Set while it is paused, or if its next occurrence will be skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) paused: Option<SeriesPause>,
    /// With `paused`: the due time of the first occurrence that is not skipped, if there is one.
    #[serde(rename = "nextDelivery", skip_serializing_if = "Option::is_none")]
    pub(crate) next_delivery: Option<String>,
}

/// Where a broker stored a message.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Delivered {
    pub(crate) broker: String,
    pub(crate) queue: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) offset: Option<u64>,
}

/// The worst that has happened to a delivery, or to the recent runs of a series.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Finding {
    pub(crate) kind: FindingKind,
    /// The consumer groups to which it applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) groups: Vec<String>,
}

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FindingKind {
    DeadLetter,
    ExpiredRun,
    Failed,
    NotPassed,
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Message {
    pub(crate) id: String,
    pub(crate) state: MessageState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ended_as: Option<EndedAs>,
    /// When the message was delivered, cancelled or transferred.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<String>,
    /// Who cancelled or replaced the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ended_by: Option<Box<DescribedActor>>,
    /// When the message was last rescheduled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rescheduled: Option<String>,
    /// Who last rescheduled the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rescheduled_by: Option<Box<DescribedActor>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delivered: Option<Delivered>,
    /// Only in the result of `/search`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) finding: Option<Box<Finding>>,
    /// How many times brokers have rejected the message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) refusals: u32,
    /// The reason why the message is waiting, or details of its state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) accepted: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) queue: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unique_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keys: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tag: Option<String>,
    /// Its `SCHEDULE_NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Only for a retry of a failed message: its number, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retry: Option<u32>,
    /// Only for a series.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) series: Option<Series>,
    /// When a held message expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<String>,
    /// The entry comes from the history, which has no properties and no body.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) history_only: bool,
    /// The history has left out some keys, the unique key or the tag, because of their length.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) keys_truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) properties: Option<BTreeMap<String, String>>,
    /// When it was sent, by the producer's clock. Shown with the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) born_ms: Option<i64>,
    /// The body, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body_base64: Option<String>,
    /// Whether the producer compressed the body.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) compressed: bool,
    /// The cursor of this message in a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
}

impl Message {
    /// The pause or the skip of a series that drops its occurrence at `due`.
    pub(crate) fn skipped_by(&self) -> Option<&SeriesPause> {
        let series = self.series.as_ref().filter(|_| self.state == MessageState::Pending)?;
        series.paused.as_ref().filter(|_| series.next_delivery != self.due)
    }
}

/// The result of a lookup, or one page of a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Messages {
    /// Only in the result of a lookup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) by: Option<MatchedBy>,
    pub(crate) messages: Vec<Message>,
    /// The `after` parameter for the next page.
    pub(crate) next: Option<String>,
    /// Only for parked messages: how many there are in total.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<usize>,
    /// Only in the result of a lookup: it has reached its limit, and more messages may match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) more: bool,
    /// Only in a list: what the page leaves out because it is unreadable. Also in `problems`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost: Vec<String>,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Merge for Messages {
    fn merge(&mut self, other: Self) {
        self.messages.extend(other.messages);
        self.more |= other.more;
        self.lost.extend(other.lost);
        super::combine(&mut self.by, other.by, Ord::min);
        super::combine(&mut self.next, other.next, |own, _| own);
        super::combine(&mut self.count, other.count, usize::saturating_add);
    }

    fn label(&mut self, proxy: &str) {
        self.messages.iter_mut().for_each(|message| message.proxy = Some(proxy.to_owned()));
        self.lost.iter_mut().for_each(|loss| *loss = format!("{proxy}: {loss}"));
    }
}

impl Messages {
    /// Sorts the merged pages of several proxies and truncates them to one page.
    pub(crate) fn paginate(&mut self, limit: usize, newest_first: bool) {
        self.hide_repeated_completions();
        self.messages.sort_by_cached_key(|message| message.place.as_deref().and_then(parse_cursor));
        if newest_first {
            self.messages.reverse();
        }
        if self.messages.len() > limit {
            self.messages.truncate(limit);
            self.next = self.messages.last().and_then(|last| last.place.clone());
        }
    }

    /// Hides what former owners know about a message whose current owner has responded.
    pub(crate) fn hide_former_owners(&mut self) {
        let is_former =
            |it: &Message| matches!(it.state, MessageState::Transferred | MessageState::Ended);
        let owned = self.messages.iter().filter(|it| !is_former(it));
        let owned: HashSet<_> = owned.map(|it| (it.id.clone(), it.accepted.clone())).collect();
        self.messages
            .retain(|it| !is_former(it) || !owned.contains(&(it.id.clone(), it.accepted.clone())));
        self.hide_repeated_completions();
        self.hide_repeated_migrations();
    }

    /// Several proxies may know a migrated message, some of them only by its id.
    fn hide_repeated_migrations(&mut self) {
        let is_bare = |it: &Message| it.state == MessageState::Transferred && it.due_ms.is_none();
        if self.messages.iter().any(is_bare) {
            let described = self.messages.iter().filter(|it| !is_bare(it));
            let mut seen: HashSet<_> = described.map(|it| it.id.clone()).collect();
            self.messages.retain(|it| !is_bare(it) || seen.insert(it.id.clone()));
        }
    }

    /// After a takeover, the former and the new owner both have a completion in their history.
    fn hide_repeated_completions(&mut self) {
        let mut seen = HashSet::new();
        self.messages.retain(|it| {
            it.ended.is_none() || seen.insert((it.id.clone(), it.accepted.clone(), it.state as u8))
        });
    }
}

/// A position in a list: a time and a log position. It stays valid across restarts.
pub(crate) fn cursor(at_ms: i64, position: u64) -> String {
    format!("{at_ms}.{position}")
}

pub(crate) fn parse_cursor(text: &str) -> Option<(i64, u64)> {
    let (at_ms, position) = text.split_once('.')?;
    Some((at_ms.parse().ok()?, position.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_page_has_the_first_messages_of_all_proxies() {
        let page = |cursors: [&str; 2]| Messages {
            messages: cursors
                .map(|it| Message { place: Some(it.into()), ..Message::default() })
                .into(),
            ..Messages::default()
        };
        for (newest_first, expected) in [(false, ["5.1", "5.2"]), (true, ["10.1", "6.9"])] {
            let mut all = page(["5.1", "10.1"]);
            all.merge(page(["5.2", "6.9"]));
            all.paginate(2, newest_first);
            assert_eq!(all, Messages { next: Some(expected[1].into()), ..page(expected) });
        }
    }
}
