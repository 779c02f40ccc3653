//! Chooses the broker that an imported message is held for, and lets it create the topic there.

use std::collections::BTreeMap;

use crate::acl::Signer;
use crate::config::topic_scope::TopicScope;
use crate::overrides::{Overrides, default_target, suggest_redirect};
use crate::remoting::send::SIGNATURE;
use crate::store::Hold;

/// The number of brokers that an error lists.
const MAX_LISTED: usize = 8;

/// The brokers, redirects and topics at the start of an import.
pub(super) struct Destinations {
    /// The cluster of each master.
    pub(super) masters: BTreeMap<String, String>,
    pub(super) overrides: Overrides,
    /// The topics of the caller. An operator may exceed their quotas, but a team may not.
    pub(super) scope: TopicScope,
}

impl Destinations {
    /// The redirect target of `broker`, if `broker` is missing, lost or being removed. The message is
    /// reassigned permanently, so that the target's journal can protect it. Other redirects apply
    /// only at delivery, and can still be undone.
    pub(super) fn replacement(&self, broker: &str) -> Option<&String> {
        let to = self.overrides.redirects.get(broker)?;
        let is_gone = !self.masters.contains_key(broker) || self.overrides.is_permanent(broker);
        (is_gone && self.masters.contains_key(to)).then_some(to)
    }

    /// Why a message cannot be held for `broker`. Accepts every name while no broker is known.
    pub(super) fn rejection(&self, broker: &str) -> Option<String> {
        if self.masters.is_empty() || self.masters.contains_key(broker) {
            return None;
        }
        let mut cause = format!("there is no broker {broker} in this cluster");
        if let Some(to) = self.overrides.redirects.get(broker) {
            cause += &format!(", and its redirect target {to} has no master");
        }
        let target = default_target(broker, None, &self.masters);
        let command = suggest_redirect(broker, target, &self.masters);
        cause += &format!("; run {command} at the importing proxy, then repeat this command");
        let others: Vec<_> = self.masters.keys().skip(1).take(MAX_LISTED).cloned().collect();
        if target.is_some() && !others.is_empty() {
            cause += &format!(" (other possible targets include {})", others.join(", "));
        }
        Some(cause)
    }
}

/// Whether the delivery of an imported message may create its topic.
///
/// A peer creates a topic when it accepts a message, so a topic that is missing now was deleted.
/// The exception is a message signed by its sender, for which the peer cannot create the topic.
pub(super) fn may_create_topic(hold: &Hold, is_from_peer: bool) -> bool {
    !is_from_peer || is_signed_by_sender(hold)
}

fn is_signed_by_sender(hold: &Hold) -> bool {
    Signer::decode(&hold.header).is_ok_and(|(header, signer)| {
        signer.grant().is_none() && header.ext.get(SIGNATURE).is_some()
    })
}
