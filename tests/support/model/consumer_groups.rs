//! Consumer groups that a test describes, and the requests that read them.

use std::collections::BTreeMap;

use serde_json::json;

use crate::wire::response::{NOT_ONLINE, OK};
use crate::wire::{Packet, request};

/// A group of one topic.
#[derive(Clone, Copy, Default)]
pub struct ConsumerGroup {
    pub topic: &'static str,
    /// In every queue. As at a stock 4.x broker, 0 also stands for no offset.
    pub offset: u64,
    pub is_offline: bool,
    pub is_broadcasting: bool,
    /// Empty for all tags.
    pub tags: &'static [&'static str],
}

pub(super) fn read(groups: &BTreeMap<String, ConsumerGroup>, request: &Packet) -> Packet {
    let group = groups.get(request.get("consumerGroup"));
    let body = match (request.code, group) {
        (request::GROUPS_OF_TOPIC, _) => {
            let of_topic = groups.iter().filter(|(_, it)| it.topic == request.get("topic"));
            json!({"groupList": Vec::from_iter(of_topic.map(|(name, _)| name))})
        }
        (request::CONSUMER_OFFSET, _) => {
            let offset = group.map_or(0, |it| it.offset).to_string();
            return Packet::new(OK, &[("offset", &offset)]);
        }
        (_, Some(group)) if !group.is_offline => {
            let model = if group.is_broadcasting { "BROADCASTING" } else { "CLUSTERING" };
            let subscriptions = BTreeMap::from([(group.topic, json!({"tagsSet": group.tags}))]);
            json!({"messageModel": model, "subscriptionTable": subscriptions})
        }
        _ => return Packet::error(NOT_ONLINE, "the consumer group is not online"),
    };
    Packet::new(OK, &[]).with_body(body.to_string())
}
