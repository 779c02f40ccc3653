//! The ACL check of a stock 4.9.7 broker, without white lists.

use crate::accounts::{Account, signature};
use crate::wire::{Packet, request, response};

pub(super) fn check(request: &Packet, changed_secrets: &[Account]) -> Result<(), Packet> {
    let deny = |reason: &str| {
        let remark = format!("org.apache.rocketmq.acl.common.AclException: {reason}");
        Err(Packet::error(response::ERROR, remark))
    };
    let Some(key) = request.ext.get("AccessKey") else { return deny("No accessKey is configured") };
    let Some(account) = Account::ALL.into_iter().find(|account| account.key() == *key) else {
        return deny(&format!("No acl config for {key}"));
    };
    if changed_secrets.contains(&account)
        || request.get("Signature") != signature(request, &account.secret())
    {
        return deny(&format!("Check signature failed for accessKey={key}"));
    }
    let (topic, right) = match request.code {
        request::SEND_V1 | request::SEND => (request.send_field("topic"), "PUB"),
        request::PULL | request::QUERY => (request.get("topic"), "SUB"),
        // All other requests need only a signature, even batches.
        _ => return Ok(()),
    };
    if !topic.is_empty() && !account.topic_rights().contains(right) {
        return deny(&format!("No default permission for topic:{topic}"));
    }
    Ok(())
}
