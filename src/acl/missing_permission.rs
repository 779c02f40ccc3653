//! Names the permission that a broker's denial is about. A broker names only the resource.

use std::fmt;

use crate::remoting::code::request::{
    CONSUME_MESSAGE_DIRECTLY, CONSUMER_SEND_MSG_BACK, END_TRANSACTION, GET_ALL_TOPIC_CONFIG,
    PULL_MESSAGE, RECALL_MESSAGE, SEND_BATCH_MESSAGE, SEND_MESSAGE, SEND_MESSAGE_V2,
    UPDATE_AND_CREATE_TOPIC,
};

const V1_MARKER: &str = "No default permission for ";
const V2_MARKER: &str = " has no permission to access ";

/// In the terms of the broker's version of ACL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissingPermission {
    action: &'static str,
    resource: String,
}

impl MissingPermission {
    /// From a request's code and the remark of its response. `None` unless the broker has accepted
    /// the signature, and denied a permission.
    pub(crate) fn of(code: i32, remark: &str) -> Option<Self> {
        let is_send = matches!(code, SEND_MESSAGE | SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE);
        let (rest, is_v2) = match remark.split_once(V1_MARKER) {
            Some((_, rest)) => (rest, false),
            None => (remark.split_once(V2_MARKER)?.1, true),
        };
        let resource = rest.split([' ', ',', ';']).next()?.to_owned();
        let action = match (is_v2, code) {
            // Releases differ in which of the two a send to a retry topic needs.
            (false, _) if is_send && resource.starts_with("group:") => "PUB|SUB",
            (false, _) if is_send || code == RECALL_MESSAGE => "PUB",
            (false, _) => "SUB",
            _ if is_send && resource.starts_with("Group:") => "Sub",
            _ if is_send => "Pub",
            (_, END_TRANSACTION | RECALL_MESSAGE) => "Pub",
            (_, PULL_MESSAGE | CONSUMER_SEND_MSG_BACK | CONSUME_MESSAGE_DIRECTLY) => "Sub",
            (_, UPDATE_AND_CREATE_TOPIC) => "Create",
            (_, GET_ALL_TOPIC_CONFIG) => "List",
            _ => "Get",
        };
        Some(Self { action, resource })
    }

    /// The remark without the stack trace and the details that follow the resource, and with the
    /// remedy. [`Self::of`] and [`super::is_denial`] still recognize it.
    pub(super) fn reword(&self, remark: &str) -> String {
        let marker = if remark.contains(V1_MARKER) { V1_MARKER } else { V2_MARKER };
        let start = remark.split_once(marker).map_or("", |(start, _)| start);
        format!("{start}{marker}{}; grant {self}", self.resource)
    }
}

impl fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.action, self.resource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_action_and_the_resource() {
        let v1 =
            |it| format!("org.apache.rocketmq.acl.common.AclException: {V1_MARKER}{it}, org.x");
        let v2 = |it| format!("User:proxy{V2_MARKER}{it} from 127.0.0.1, no matched policies.");
        for (code, remark, expected) in [
            (310, v1("topic:Orders"), "PUB on topic:Orders"),
            (310, v1("group:pay"), "PUB|SUB on group:pay"),
            (12, v1("group:pay"), "SUB on group:pay"),
            (26, v2("Cluster:east"), "Get on Cluster:east"),
            (12, v2("Topic:%RETRY%pay"), "Get on Topic:%RETRY%pay"),
            (11, v2("Group:TOOLS_CONSUMER"), "Sub on Group:TOOLS_CONSUMER"),
            (320, v2("Topic:Orders"), "Pub on Topic:Orders"),
        ] {
            let missing = MissingPermission::of(code, &remark).unwrap();
            let reworded = missing.reword(&remark);
            assert!(reworded.ends_with(&format!("; grant {expected}")), "{reworded}");
            assert_eq!(MissingPermission::of(code, &reworded), Some(missing));
        }
        assert_eq!(MissingPermission::of(26, "check signature failed."), None);
    }
}
