//! The permissions that ACL 1.0 requires for each request (`PlainAccessResource.parse`).

use serde::Deserialize;

use super::account_entry::AclAction;
use crate::acl::AclDialect;
use crate::remoting::code::request::{
    CONSUMER_SEND_MSG_BACK, GET_CONSUMER_LIST_BY_GROUP, HEART_BEAT, PULL_MESSAGE, QUERY_MESSAGE,
    RECALL_MESSAGE, SEND_BATCH_MESSAGE, SEND_MESSAGE, SEND_MESSAGE_V2, UNREGISTER_CLIENT,
    UPDATE_CONSUMER_OFFSET,
};
use crate::remoting::command::Command;
use crate::remoting::send::RETRY_PREFIX;

/// The requests that change topics, groups, settings or accounts, or that read accounts.
pub(super) const ADMIN_CODES: [i32; 11] = [17, 25, 50, 51, 52, 53, 54, 200, 207, 215, 513];
const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";

/// An action on a topic. A consumer group is named by its retry topic.
type Permission = (AclAction, String);

/// Fails if the request cannot be read. Like a broker, it skips a field that is absent.
pub(super) fn needed(request: &Command, dialect: AclDialect) -> Result<Vec<Permission>, String> {
    let field = |name| Some(String::from_utf8_lossy(request.header.ext.get(name)?).into_owned());
    let publish = |name| field(name).map(|topic| (AclAction::Publish, topic));
    let subscribe = |name| field(name).map(|topic| (AclAction::Subscribe, topic));
    let group = |name| field(name).map(|group| member_of(&group));
    let send = |topic_field, group_field| match field(topic_field) {
        _ if dialect == AclDialect::Before4_9_4 => publish(topic_field),
        Some(topic) if topic == TRACE_TOPIC => None,
        Some(topic) if topic.starts_with(RETRY_PREFIX) => {
            group(group_field).or(Some((AclAction::Subscribe, topic)))
        }
        _ => publish(topic_field),
    };
    let needed = match request.header.code {
        SEND_MESSAGE => [send("topic", "group"), None],
        SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE => [send("b", "a"), None],
        RECALL_MESSAGE => [publish("topic"), None],
        CONSUMER_SEND_MSG_BACK if dialect == AclDialect::Before4_9_4 => {
            [group("group"), publish("originTopic")]
        }
        CONSUMER_SEND_MSG_BACK => [group("group"), None],
        PULL_MESSAGE | UPDATE_CONSUMER_OFFSET => [subscribe("topic"), group("consumerGroup")],
        QUERY_MESSAGE => [subscribe("topic"), None],
        UNREGISTER_CLIENT | GET_CONSUMER_LIST_BY_GROUP => [group("consumerGroup"), None],
        HEART_BEAT => return of_heartbeat(&request.body),
        _ => [None, None],
    };
    Ok(needed.into_iter().flatten().collect())
}

fn member_of(group: &str) -> Permission {
    (AclAction::Subscribe, format!("{RETRY_PREFIX}{group}"))
}

fn of_heartbeat(body: &[u8]) -> Result<Vec<Permission>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Heartbeat {
        consumer_data_set: Option<Vec<Consumer>>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Consumer {
        group_name: String,
        subscription_data_set: Option<Vec<Subscription>>,
    }
    #[derive(Deserialize)]
    struct Subscription {
        topic: String,
    }
    let unreadable = |err: serde_json::Error| format!("unreadable heartbeat: {err}");
    if has_other_spelling(&serde_json::from_slice::<serde_json::Value>(body).map_err(unreadable)?) {
        return Err("unreadable heartbeat: a member has an unusual spelling".to_owned());
    }
    let heartbeat: Heartbeat = serde_json::from_slice(body).map_err(unreadable)?;
    let mut needed = Vec::new();
    for consumer in heartbeat.consumer_data_set.into_iter().flatten() {
        needed.push(member_of(&consumer.group_name));
        let subscriptions = consumer.subscription_data_set.into_iter().flatten();
        needed.extend(subscriptions.map(|it| (AclAction::Subscribe, it.topic)));
    }
    Ok(needed)
}

/// Brokers ignore case, `_` and `-` in the names of members, so they would read such a member too.
fn has_other_spelling(value: &serde_json::Value) -> bool {
    const MEMBERS: [&str; 4] = ["consumerDataSet", "groupName", "subscriptionDataSet", "topic"];
    let is_other = |name: &String| {
        let bare = name.replace(['_', '-'], "");
        MEMBERS.iter().any(|member| name != member && bare.eq_ignore_ascii_case(member))
    };
    match value {
        serde_json::Value::Array(items) => items.iter().any(has_other_spelling),
        serde_json::Value::Object(members) => {
            members.iter().any(|(name, value)| is_other(name) || has_other_spelling(value))
        }
        _ => false,
    }
}
