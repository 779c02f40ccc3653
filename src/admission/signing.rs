//! Chooses the credentials that a message will be delivered with, or rejects the message if the
//! broker would accept none (policy P19). Does no I/O.

use super::Rejection;
use crate::acl::{AuthMethod, Authorized, Denial, Signer};
use crate::intercept::signature_status::SignatureStatus;
use crate::remoting::properties::name;
use crate::upstream::capabilities::Capability;
use crate::upstream::settings::broker_config::{
    ACCOUNT_REJECTED_WARNING, AccountStatus, BrokerAclMode, BrokerConfig, UNCHECKED_SENDER,
};

/// Everything that the choice depends on.
pub(super) struct SigningFacts<'a> {
    pub(super) broker: &'a str,
    pub(super) config: &'a BrokerConfig,
    /// The decision of the ACL rules, under `--acl file`.
    pub(super) rules: Option<Result<Authorized, Denial>>,
    pub(super) signature: SignatureStatus,
    /// The permissions for the send, if the rules deny them to the proxy's own account.
    pub(super) account_needs: Option<String>,
    pub(super) probes: bool,
    pub(super) is_commit: bool,
    /// A one-way sender gets no response, so a rejection would only lose its message.
    pub(super) is_oneway: bool,
}

impl SigningFacts<'_> {
    pub(super) fn choose(self) -> Result<Signer, Rejection> {
        let authorized = self.rules.as_ref().and_then(|rules| rules.as_ref().ok().copied());
        let proxy = authorized.and_then(|it| it.grant).map(Signer::Proxy);
        let unsupported = |problem: &str| Rejection::acl_setup(self.broker, problem);
        let unsigned_remark = match (&self.config.acl, self.rules) {
            // The account is used anyway, in case ACL is enabled before the due time.
            (BrokerAclMode::Disabled, _) => return Ok(proxy.unwrap_or(Signer::Sender)),
            (_, Some(Err(denial))) => return Err(Rejection::denied(denial)),
            // The session's guard has checked a client on another host.
            (BrokerAclMode::WhiteListed, _) => return Ok(proxy.unwrap_or(Signer::Sender)),
            (BrokerAclMode::Enforced(remark), _) => remark,
        };
        // The signature of a whitelisted client is unverified, and the broker sees only the proxy.
        let is_by_address = authorized.is_some_and(|it| it.method == AuthMethod::Address);
        let signature = if is_by_address { SignatureStatus::Missing } else { self.signature };
        let is_checked = authorized.is_some() || self.probes || self.is_oneway;
        if !is_checked && signature != SignatureStatus::Missing {
            return Err(unsupported(UNCHECKED_SENDER));
        }
        let sender = match signature {
            SignatureStatus::Valid => Ok(Signer::Sender),
            _ if signature.is_valid_on_v4() && self.config.kind.has(Capability::IgnoresTimers) => {
                Ok(Signer::SenderVerbatim)
            }
            SignatureStatus::Missing => Err(None),
            SignatureStatus::Invalidated(cause) => Err(Some(cause)),
        };
        let Some(proxy) = proxy else {
            return sender.map_err(|cause| match cause {
                None => Rejection::denied(unsigned_remark),
                Some(cause) if name::SCHEDULE.contains(&cause) => unsupported(&format!(
                    "ACL is enabled, and delivery removes {cause}, which invalidates the message's \
                     signature. Let the proxy sign it (--acl file, --access-key)"
                )),
                Some(cause) => unsupported(&format!(
                    "ACL is enabled, and {cause} changes the message before delivery, which invalidates its \
                     signature. Send a single message with __STARTDELIVERTIME or TIMER_DELIVER_MS, or let the \
                     proxy sign it (--acl file, --access-key)"
                )),
            });
        };
        // The half message is already acknowledged, so hold it until the account is fixed.
        if self.is_commit {
            return Ok(proxy);
        }
        if let Some(needed) = &self.account_needs {
            return sender.map_err(|_| {
                unsupported(&format!(
                    "the proxy has to sign this message, so its account (--access-key) needs \
                     {needed}: grant that in the broker's ACL file"
                ))
            });
        }
        match self.config.account {
            AccountStatus::Accepted => Ok(proxy),
            // Delivery falls back to the sender's signature.
            _ if sender.is_ok() => Ok(proxy),
            AccountStatus::Rejected => Err(unsupported(ACCOUNT_REJECTED_WARNING)),
            AccountStatus::Unknown | AccountStatus::NotNeeded => {
                Err(Rejection::acl_unknown(self.broker))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Grant;
    use crate::upstream::capabilities::BrokerKind;

    #[test]
    fn a_message_is_accepted_only_if_some_signature_can_deliver_it() {
        use AccountStatus::{Accepted, Rejected, Unknown};
        use SignatureStatus::{Invalidated, Missing, Valid};
        let grant = Grant::for_operator();
        let allowed = |by| Some(Ok(Authorized { method: by, grant: Some(grant) }));
        let (relative, level) = (Invalidated("TIMER_DELAY_MS"), Invalidated("DELAY"));
        let proxy = Ok(Signer::Proxy(grant));
        let cases = [
            (None, Valid, Accepted, false, Ok(Signer::Sender)),
            (None, relative, Accepted, false, Ok(Signer::SenderVerbatim)),
            (None, level, Accepted, false, Err(13)),
            (None, Missing, Accepted, false, Err(1)),
            (Some(Err(Denial(String::new()))), Valid, Accepted, false, Err(1)),
            (allowed(AuthMethod::Signature), relative, Accepted, false, proxy),
            (allowed(AuthMethod::Signature), relative, Accepted, true, Ok(Signer::SenderVerbatim)),
            (allowed(AuthMethod::Signature), level, Accepted, true, Err(13)),
            (allowed(AuthMethod::Signature), Valid, Rejected, false, proxy),
            (allowed(AuthMethod::Signature), level, Rejected, false, Err(13)),
            (allowed(AuthMethod::Signature), level, Unknown, false, Err(2)),
            (allowed(AuthMethod::Address), Missing, Accepted, false, proxy),
            (allowed(AuthMethod::Address), Valid, Rejected, false, Err(13)),
        ];
        for (row, (rules, signature, account, account_lacks_topic, expected)) in
            cases.into_iter().enumerate()
        {
            let signatures = BrokerAclMode::Enforced(String::new());
            let kind = BrokerKind::of_version(407);
            let config = &BrokerConfig { acl: signatures, account, kind, ..Default::default() };
            let facts = SigningFacts {
                broker: "a",
                config,
                rules,
                signature,
                account_needs: if account_lacks_topic { Some("PUB".to_owned()) } else { None },
                probes: true,
                is_commit: false,
                is_oneway: false,
            };
            assert_eq!(facts.choose().map_err(|err| err.code), expected, "row {row}");
        }
    }
}
