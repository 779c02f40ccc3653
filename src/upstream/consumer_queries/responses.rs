//! Decodes the responses to the queries about consumers. Only a broker's explicit "not found" is
//! a negative answer.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::acl::is_denial;
use crate::api::consumption::{UnknownCause, WhyUnknown};
use crate::remoting::broker_message::{BrokerMessage, split_first};
use crate::remoting::code::response::{CONSUMER_NOT_ONLINE, QUERY_NOT_FOUND, SUCCESS};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route;

/// Per query by key. Three messages of the default maximum size fit in a frame.
pub(super) const MAX_MESSAGES: usize = 3;
const MAX_REMARK_CHARS: usize = 200;

pub(crate) type Answer<T> = Result<T, WhyUnknown>;

/// What a broker knows about the consumers of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Membership {
    Offline,
    Online {
        is_broadcasting: bool,
        /// Empty unless the subscription to the topic is limited to certain tags.
        tags: BTreeSet<String>,
    },
}

/// A message that a broker's index has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredCopy {
    pub(crate) queue: i32,
    pub(crate) offset: u64,
    pub(crate) log_offset: i64,
    pub(crate) stored_ms: i64,
    pub(crate) retries: u32,
}

/// The response to one query by key.
#[derive(Debug, Default)]
pub(super) struct CopyPage {
    /// In the order in which the broker has stored them.
    pub(super) copies: Vec<StoredCopy>,
    /// The index may have further ones.
    pub(super) is_full: bool,
}

pub(super) fn groups(response: &Command) -> Answer<BTreeSet<String>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct GroupList {
        group_list: BTreeSet<String>,
    }
    Ok(json::<GroupList>(response)?.group_list)
}

pub(super) fn membership(response: &Command, topic: &str) -> Answer<Membership> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Consumers {
        message_model: String,
        #[serde(default)]
        subscription_table: BTreeMap<String, Subscription>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Subscription {
        /// Empty for `*` and for an SQL filter.
        tags_set: Option<BTreeSet<String>>,
    }
    if response.header.code == CONSUMER_NOT_ONLINE {
        return Ok(Membership::Offline);
    }
    let mut consumers: Consumers = json(response)?;
    let tags = consumers.subscription_table.remove(topic).and_then(|it| it.tags_set);
    let is_broadcasting = consumers.message_model == "BROADCASTING";
    Ok(Membership::Online { is_broadcasting, tags: tags.unwrap_or_default() })
}

pub(super) fn offset(response: &Command) -> Answer<u64> {
    check_success(response)?;
    response.number("offset").map_err(|err| UnknownCause::Failed.with(err))
}

/// While a queue's first message is in memory, a broker reports 0 for a group without an offset.
pub(super) fn committed_offset(response: &Command) -> Answer<Option<u64>> {
    if response.header.code == QUERY_NOT_FOUND {
        return Ok(None);
    }
    match offset(response)? {
        0 => Ok(None),
        committed => Ok(Some(committed)),
    }
}

/// The index compares only hashes, so a response can have other messages.
pub(super) fn copies(response: &Command, topic: &str, key: &str) -> Answer<CopyPage> {
    if response.header.code == QUERY_NOT_FOUND {
        return Ok(CopyPage::default());
    }
    check_success(response)?;
    let unreadable = || UnknownCause::Failed.with("the response has an unreadable message");
    let mut rest = response.body.clone();
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let encoded = split_first(&mut rest).ok_or_else(unreadable)?;
        messages.push(BrokerMessage::read(&encoded).ok_or_else(unreadable)?);
    }
    let is_full = messages.len() >= MAX_MESSAGES;
    messages.retain(|it| {
        it.topic == topic.as_bytes() && it.properties().get(name::UNIQ_KEY) == Some(key.as_bytes())
    });
    if is_full && messages.is_empty() {
        return Err(UnknownCause::Failed.with("other messages have the key's hash"));
    }
    messages.sort_by_key(|it| it.log_offset);
    let mut copies = Vec::new();
    for message in messages {
        copies.push(StoredCopy {
            queue: message.queue,
            offset: u64::try_from(message.queue_offset).map_err(|_| unreadable())?,
            log_offset: message.log_offset,
            stored_ms: message.stored_ms,
            retries: u32::try_from(message.reconsume_times).unwrap_or(0),
        });
    }
    Ok(CopyPage { copies, is_full })
}

pub(super) fn route_brokers(response: &Command) -> Answer<BTreeSet<String>> {
    check_success(response)?;
    let queues = route::queues(&response.body).map_err(|err| UnknownCause::Failed.with(err))?;
    Ok(queues.into_iter().map(|it| it.broker).collect())
}

/// These bodies have only strings as keys, so fastjson writes standard JSON.
fn json<T: DeserializeOwned>(response: &Command) -> Answer<T> {
    check_success(response)?;
    serde_json::from_slice(&response.body)
        .map_err(|err| UnknownCause::Failed.with(format!("unreadable response: {err}")))
}

fn check_success(response: &Command) -> Answer<()> {
    let code = response.header.code;
    if code == SUCCESS {
        return Ok(());
    }
    let remark: String = response.remark().chars().take(MAX_REMARK_CHARS).collect();
    let cause = if is_denial(code, &remark) { UnknownCause::Denied } else { UnknownCause::Failed };
    Err(cause.with(format!("code {code}, {remark}")))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::remoting::broker_message::tests::sample;

    fn with_body(body: impl Into<Bytes>) -> Command {
        Command::request(SUCCESS, &[], body.into())
    }

    fn with_code(code: i32, remark: &str) -> Command {
        with_body("").reply(code, Some(remark))
    }

    fn with_messages(messages: &[(&'static str, &str, i64)]) -> Command {
        let mut body = Vec::new();
        for &(topic, key, offset) in messages {
            let message = BrokerMessage {
                topic: topic.into(),
                properties: format!("UNIQ_KEY\u{1}{key}\u{2}").into(),
                queue_offset: offset,
                log_offset: offset,
                ..sample()
            };
            message.write(&mut body).unwrap();
        }
        with_body(body)
    }

    #[test]
    fn reads_the_model_and_the_tags_of_a_group() {
        let response = with_body(
            r#"{"connectionSet":[{"clientId":"a@1","version":407}],"messageModel":"BROADCASTING",
            "subscriptionTable":{"Orders":{"subString":"a || b","tagsSet":["a","b"]},"Bills":{}}}"#,
        );
        let online = |tags: &[&str]| Membership::Online {
            is_broadcasting: true,
            tags: tags.iter().map(|it| (*it).to_owned()).collect(),
        };
        assert_eq!(membership(&response, "Orders"), Ok(online(&["a", "b"])));
        assert_eq!(membership(&response, "Bills"), Ok(online(&[])));
        assert_eq!(membership(&with_code(206, "not online"), "Orders"), Ok(Membership::Offline));
    }

    #[test]
    fn an_offset_of_zero_counts_as_absent() {
        let at = |offset: &str| Command::request(SUCCESS, &[("offset", offset)], Bytes::new());
        assert_eq!(committed_offset(&at("7")), Ok(Some(7)));
        assert_eq!(committed_offset(&at("0")), Ok(None));
        assert_eq!(committed_offset(&with_code(QUERY_NOT_FOUND, "")), Ok(None));
        assert!(committed_offset(&at("-1")).is_err());
    }

    #[test]
    fn only_the_topic_and_the_unique_key_identify_a_copy() {
        let find = |response: Command| {
            copies(&response, "T", "K").map(|page| page.copies.last().map(|it| it.offset))
        };
        assert_eq!(
            find(with_messages(&[("T", "K", 2), ("T", "K", 1), ("T", "L", 3)])),
            Ok(Some(2))
        );
        assert_eq!(find(with_messages(&[("U", "K", 1), ("T", "L", 2)])), Ok(None));
        assert_eq!(find(with_code(QUERY_NOT_FOUND, "")), Ok(None));
        assert!(find(with_messages(&[("T", "L", 1); MAX_MESSAGES])).is_err());
    }

    #[test]
    fn a_failure_is_never_a_negative_answer() {
        for (response, cause) in [
            (with_code(1, "org.apache.rocketmq.acl.common.AclException: no"), UnknownCause::Denied),
            (with_code(16, "no permission"), UnknownCause::Denied),
            (with_code(2, "busy"), UnknownCause::Failed),
            (with_body("{}"), UnknownCause::Failed),
        ] {
            assert_eq!(groups(&response).unwrap_err().cause, cause);
            assert_eq!(membership(&response, "T").unwrap_err().cause, cause);
            assert_eq!(committed_offset(&response).unwrap_err().cause, cause);
            assert_eq!(copies(&response, "T", "K").unwrap_err().cause, cause);
        }
    }
}
