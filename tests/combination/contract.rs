//! Which requests the proxy must accept or reject, including its documented limits.

use crate::accounts::{Account, Sender};
use crate::scenario::{AclMode, Caller, Kind, Message, Property, Release, Send, Setup, Topic};
use crate::wire::response::{BUSY, ILLEGAL};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// Must succeed. During a fault it may fail, but only in a way that invites a retry.
    Accept,
    /// Must fail; in the absence of faults, with this code.
    Reject(i32),
    /// Unauthorized: must fail.
    Deny,
    /// Unauthorized, but the proxy cannot tell: may be acknowledged, must never be delivered.
    Park,
    /// Any response is allowed. The ledger still holds the proxy to the one it gave.
    Either,
}

impl Expected {
    pub(crate) fn is_unauthorized(self) -> bool {
        matches!(self, Self::Deny | Self::Park)
    }
}

/// What earlier steps have changed.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) changed_secrets: Vec<Account>,
    pub(crate) index_broken: bool,
    /// The running proxy process has seen a correct signature for the publisher's key.
    pub(crate) publisher_seen: bool,
}

/// The signature under which a held message reaches the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Signer {
    #[default]
    NotNeeded,
    Sender,
    Proxy,
    /// The proxy's, with the sender's as a fallback.
    ProxyOrSender,
}

impl Setup {
    /// Whether the proxy must leave every message of the topic to the broker.
    pub(crate) fn relays(self, topic: Topic) -> bool {
        self.observe || topic == Topic::Skipped
    }

    /// Whether the broker itself delays a message with this property.
    pub(crate) fn broker_obeys(self, kind: Kind, property: Property) -> bool {
        let is_timer = self.release == Release::V5 && property != Property::StartDeliverTime;
        kind != Kind::Batch && (property == Property::Level || is_timer)
    }

    /// `None` if no signature would be valid at the due time.
    pub(crate) fn signer(self, send: &Send) -> Option<Signer> {
        if !self.broker_acl {
            return Some(Signer::NotNeeded);
        }
        let can_stay = |(property, _): (Property, i64)| {
            property.is_absolute() || !self.broker_obeys(Kind::Single, property)
        };
        let unchanged = send.kind == Kind::Single && send.messages[0].delay().is_none_or(can_stay);
        match (self.acl == AclMode::File && self.account, unchanged) {
            // Markers are never stored, so a signature that covers one is no fallback.
            (true, true) if send.caller.marker.is_none() => Some(Signer::ProxyOrSender),
            (true, _) => Some(Signer::Proxy),
            (false, true) => Some(Signer::Sender),
            (false, false) => None,
        }
    }

    /// For a request that needs `right` on its topic.
    pub(crate) fn expect_access(self, caller: Caller, right: &str) -> Expected {
        match caller.sender.has(right) {
            false if self.broker_acl => Expected::Deny,
            // The proxy's rules deny what the broker would allow.
            false if self.acl == AclMode::File => Expected::Either,
            _ if caller.marker.is_some() => Expected::Either,
            _ => Expected::Accept,
        }
    }

    /// For a send whose response took `elapsed_ms`. An absolute time within that span may have
    /// passed when the proxy read it, in which case it may either relay or hold the send.
    pub(crate) fn expect_send(self, send: &Send, now: &Conditions, elapsed_ms: i64) -> Expected {
        let relayed = self.expect_relayed(send);
        if self.relays(send.topic) || send.messages.iter().all(|&one| one == Message::Plain) {
            return relayed;
        }
        let may_relay = send.messages.iter().all(|message| match *message {
            Message::Delayed(property, ms) => property.is_absolute() && ms <= elapsed_ms + 1,
            other => other == Message::Plain,
        });
        match self.expect_intercepted(send, now) {
            held if !may_relay || held == relayed || held == Expected::Park => held,
            _ => Expected::Either,
        }
    }

    fn expect_relayed(self, send: &Send) -> Expected {
        // Stock 4.x brokers check the signature of a batch, but no topic permission.
        if send.kind == Kind::Batch && send.caller.sender == Sender::Subscriber {
            return Expected::Either;
        }
        Self { acl: AclMode::None, ..self }.expect_access(send.caller, "PUB")
    }

    fn expect_intercepted(self, send: &Send, now: &Conditions) -> Expected {
        let cancels = send.cancel_targets().len();
        let only_cancels = cancels == send.messages.len();
        let signer = self.signer(send);
        let illegal = send.messages.contains(&Message::Unreadable)
            || (cancels > 0 && send.kind == Kind::Half)
            || (cancels > 0 && self.broker_acl && self.acl != AclMode::File)
            || (self.broker_acl && self.acl == AclMode::None)
            || (signer.is_none() && !only_cancels);
        let lacks_account =
            signer == Some(Signer::Proxy) && now.changed_secrets.contains(&Account::Proxy);
        match self.expect_access(send.caller, "PUB") {
            Expected::Deny if !illegal && self.fails_to_detect(send.caller.sender, now) => {
                Expected::Park
            }
            Expected::Accept if illegal => Expected::Reject(ILLEGAL),
            // The proxy may not have noticed yet that the broker rejects its account.
            Expected::Accept if lacks_account => Expected::Either,
            // A batch of nothing but cancels needs no signature later.
            Expected::Accept if signer.is_none() => Expected::Either,
            Expected::Accept if send.kind == Kind::Half && now.index_broken => {
                Expected::Reject(BUSY)
            }
            access => access,
        }
    }

    /// Whether this ACL mode cannot detect at acceptance that the sender is unauthorized.
    fn fails_to_detect(self, sender: Sender, now: &Conditions) -> bool {
        match self.acl {
            AclMode::Probe if sender == Sender::WrongSecret => now.publisher_seen,
            AclMode::Probe => sender == Sender::Subscriber,
            AclMode::None | AclMode::File => false,
        }
    }
}
