//! The broker settings that affect clients: send response fields, the message size limit, delay
//! levels and ACL.
//!
//! Read with code 26 by [`super::config_poller`].

use std::sync::Arc;

use bytes::Bytes;

use super::capabilities::{BrokerKind, Capability, CommitLog};
use crate::acl;
use crate::config::parse_delay_levels;
use crate::config::units::Millis;
use crate::metrics::Metrics;
use crate::remoting::code::response::{REQUEST_CODE_NOT_SUPPORTED, SUCCESS};
use crate::remoting::command::Command;
use crate::remoting::send::Stamp;

/// Explains [`BrokerAclMode::WhiteListed`] and its remedy.
pub(crate) const WHITE_LIST_WARNING: &str = "\
     the broker has ACL enabled, but this proxy's address is on a white list, so clients of the \
     proxy bypass authentication. Remove the address from globalWhiteRemoteAddresses and from \
     each account's whiteRemoteAddress, then restart the broker";
pub(crate) const ACCOUNT_REJECTED_WARNING: &str = "\
     the broker rejected the proxy's account, so messages that the proxy must sign cannot be \
     held; check --access-key and its secret key";

/// The configuration reported by one broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BrokerConfig {
    /// The fields that it adds to send responses.
    pub(crate) stamp: Arc<Stamp>,
    /// `maxMessageSize`.
    pub(crate) max_message_size: Option<usize>,
    /// `mappedFileSizeCommitLog`. A broker acknowledges a larger request, but does not store it.
    pub(crate) commit_log_file_size: Option<usize>,
    /// `messageDelayLevel`.
    pub(crate) levels: Option<Vec<i64>>,
    pub(crate) acl: BrokerAclMode,
    pub(crate) account: AccountStatus,
    pub(crate) kind: BrokerKind,
}

/// Whether a broker requires signed requests (`aclEnable`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum BrokerAclMode {
    /// ACL is disabled.
    #[default]
    Disabled,
    /// Unsigned requests are rejected with this remark.
    Enforced(String),
    /// ACL is enabled, but requests from this proxy's address bypass it.
    WhiteListed,
}

/// Whether a broker accepts the proxy's account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum AccountStatus {
    /// The proxy has no account, or the broker demands no signature.
    #[default]
    NotNeeded,
    Unknown,
    Accepted,
    Rejected,
}

// === impl BrokerConfig ===

impl BrokerConfig {
    /// Interprets the response to an unsigned request. Returns `None` if it is inconclusive.
    pub(crate) fn from_response(response: &Command) -> Option<Self> {
        let (remark, version) = (response.remark(), response.header.version);
        match response.header.code {
            // A stock broker supports the request, so one that does not has no stock ACL.
            SUCCESS | REQUEST_CODE_NOT_SUPPORTED => Some(Self::parse(&response.body, version)),
            code if acl::is_denial(code, &remark) => {
                let kind = BrokerKind::of_version(version);
                Some(Self { acl: BrokerAclMode::Enforced(remark), kind, ..Self::default() })
            }
            _ => None,
        }
    }

    /// Parses a response body of `name=value` lines.
    fn parse(text: &[u8], version: i32) -> Self {
        let value = |name| property(text, name);
        let mut stamp = Stamp::default();
        if let Some(region) = value("regionId") {
            stamp.region = Bytes::copy_from_slice(region);
        }
        if let Some(trace_on) = value("traceOn") {
            stamp.trace_on = Bytes::copy_from_slice(trace_on);
        }
        let acl_enabled = value("aclEnable").is_some_and(|value| value == b"true");
        let size = |name| std::str::from_utf8(value(name)?).ok()?.parse().ok();
        let commit_log = match value("enableDLegerCommitLog") {
            Some(b"true") => CommitLog::DLedger,
            Some(b"false") => CommitLog::Standard,
            _ => CommitLog::Unknown,
        };
        Self {
            stamp: Arc::new(stamp),
            max_message_size: size("maxMessageSize"),
            // The second spelling is that of releases up to 4.5.1.
            commit_log_file_size: size("mappedFileSizeCommitLog")
                .or_else(|| size("mapedFileSizeCommitLog")),
            levels: value("messageDelayLevel")
                .and_then(|levels| parse_delay_levels(std::str::from_utf8(levels).ok()?).ok()),
            acl: if acl_enabled { BrokerAclMode::WhiteListed } else { BrokerAclMode::Disabled },
            account: AccountStatus::NotNeeded,
            kind: BrokerKind { version, commit_log },
        }
    }

    /// Returns the size limit if a message exceeds it. `overhead` is the number of bytes stored in
    /// addition to the body.
    pub(crate) fn exceeded_limit(&self, body: usize, overhead: usize) -> Option<usize> {
        let is_body_only = self.kind.has(Capability::LimitsBodyOnly);
        let size = if is_body_only { body } else { body.saturating_add(overhead) };
        self.max_message_size.filter(|max_size| size > *max_size)
    }

    /// Logs and counts what has changed since `before`. `levels` are the proxy's delay levels.
    pub(super) fn report_changes(
        &self,
        before: &Self,
        levels: &[i64],
        broker: &str,
        metrics: &Metrics,
    ) {
        if before.levels != self.levels
            && let Some((theirs, ours)) = level_mismatch(self.levels.as_deref(), levels)
        {
            let remedy =
                "the broker's delay levels differ: set --delay-levels to its messageDelayLevel";
            tracing::warn!(broker, broker_levels = theirs, proxy_levels = ours, "{remedy}");
        }
        if before.acl != self.acl {
            self.acl.log(broker);
        }
        let change = |is: fn(&Self) -> bool| i64::from(is(self)) - i64::from(is(before));
        metrics.upstream_white_listed.inc_by(change(|it| it.acl == BrokerAclMode::WhiteListed));
        let rejected = change(|it| it.account == AccountStatus::Rejected);
        metrics.upstream_account_refused.inc_by(rejected);
        match rejected {
            1 => tracing::warn!(broker, "{ACCOUNT_REJECTED_WARNING}"),
            -1 => tracing::info!(broker, "the broker accepts the proxy's account again"),
            _ => {}
        }
    }
}

/// The value of a setting in the response to GET_BROKER_CONFIG.
pub(crate) fn property<'a>(config: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let mut lines = config.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    value.map(<[u8]>::trim_ascii)
}

/// Formats both lists if they differ. A mismatch can silently make messages hours early or late.
fn level_mismatch(theirs: Option<&[i64]>, ours: &[i64]) -> Option<(String, String)> {
    let text = |levels: &[i64]| {
        let levels = levels.iter().map(|ms| Millis((*ms).into()).to_string());
        levels.collect::<Vec<_>>().join(" ")
    };
    let theirs = theirs.filter(|theirs| !ours.is_empty() && *theirs != ours)?;
    Some((text(theirs), text(ours)))
}

impl BrokerAclMode {
    fn log(&self, broker: &str) {
        match self {
            Self::Disabled => {}
            Self::Enforced(_) => tracing::info!(
                broker,
                "the broker has ACL enabled: delayed messages are held only if they can be \
                 delivered with a valid signature"
            ),
            Self::WhiteListed => tracing::warn!(broker, "{WHITE_LIST_WARNING}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::code::request::GET_BROKER_CONFIG;

    #[test]
    fn parses_config_as_properties() {
        let text = "brokerName=a\nregionId=north\ntraceOnly=1\ntraceOn=false\r\nmaxMessageSize=65536\nmessageDelayLevel=1s 5m\n";
        let config = BrokerConfig::parse(text.as_bytes(), 407);
        let stamp = Stamp { region: "north".into(), trace_on: "false".into() };
        assert_eq!(
            config,
            BrokerConfig {
                stamp: Arc::new(stamp),
                max_message_size: Some(65_536),
                commit_log_file_size: None,
                levels: Some(vec![1_000, 300_000]),
                acl: BrokerAclMode::Disabled,
                account: AccountStatus::NotNeeded,
                kind: BrokerKind::of_version(407),
            }
        );
        for text in ["", "maxMessageSize=\n", "maxMessageSize=-1", "xmaxMessageSize=3", "\u{0}"] {
            let unknown = BrokerConfig { kind: BrokerKind::of_version(407), ..Default::default() };
            assert_eq!(BrokerConfig::parse(text.as_bytes(), 407), unknown, "{text}");
        }
    }

    #[test]
    fn detects_acl_mode_from_config_or_denial() {
        let request = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
        let mode_of =
            |response: &Command| BrokerConfig::from_response(response).map(|config| config.acl);
        let remark = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
        let enforced = BrokerAclMode::Enforced(remark.to_owned());
        assert_eq!(mode_of(&request.reply(1, Some(remark))), Some(enforced));
        assert_eq!(mode_of(&request.reply(1, Some("some other trouble"))), None);
        let mut response = request.reply(SUCCESS, None);
        for (text, mode) in [
            ("aclEnable=true\n", BrokerAclMode::WhiteListed),
            ("aclEnable=false\n", BrokerAclMode::Disabled),
        ] {
            response.body = text.into();
            assert_eq!(mode_of(&response), Some(mode));
        }
    }

    #[test]
    fn reports_mismatched_delay_levels() {
        let hour = 3_600_000;
        let mismatch = level_mismatch(Some(&[1_000, 24 * hour]), &[1_000, hour]);
        assert_eq!(mismatch, Some(("1s 1d".to_owned(), "1s 1h".to_owned())));
        for (theirs, ours) in [(Some(&[1][..]), &[1][..]), (None, &[1]), (Some(&[1]), &[])] {
            assert_eq!(level_mismatch(theirs, ours), None, "{theirs:?} {ours:?}");
        }
    }

    #[test]
    fn limit_applies_to_stored_size_up_to_4_9_3() {
        for (version, body, limit) in [
            (399, 900, None),
            (399, 901, Some(1_000)),
            (401, 1_000, None),
            (401, 1_001, Some(1_000)),
        ] {
            let config = BrokerConfig::parse(b"maxMessageSize=1000", version);
            assert_eq!(config.exceeded_limit(body, 100), limit, "{version} {body}");
        }
        assert_eq!(BrokerConfig::default().exceeded_limit(usize::MAX, 100), None);
    }
}
