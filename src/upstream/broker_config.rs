//! The broker settings that affect clients: send response fields, the message size limit, delay
//! levels and ACL.
//!
//! Read with code 26 by [`super::config_poller`].

use std::sync::Arc;

use bytes::Bytes;

use crate::acl;
use crate::config::parse_delay_levels;
use crate::config::units::Millis;
use crate::metrics::Metrics;
use crate::remoting::code::response::{REQUEST_CODE_NOT_SUPPORTED, SUCCESS};
use crate::remoting::command::Command;
use crate::remoting::header::LAST_4;
use crate::remoting::send::Stamp;

/// Explains [`AclMode::WhiteListed`] and its remedy.
pub(crate) const WHITE_LISTED: &str = "\
     the broker has ACL enabled, but this proxy's address is on a white list, so clients of the \
     proxy bypass authentication. Remove the address from globalWhiteRemoteAddresses and from \
     each account's whiteRemoteAddress, then restart the broker";
pub(crate) const ACCOUNT_REFUSED: &str = "\
     the broker rejected the proxy's account, so messages that the proxy must sign cannot be \
     held; check --access-key and its secret key";
/// Version code of 4.9.4, the first release that applies the size limit to the body only.
const LIMITS_BODIES: i32 = 401;

/// The configuration reported by one broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BrokerConfig {
    /// The fields that it adds to send responses.
    pub(crate) stamp: Arc<Stamp>,
    /// `maxMessageSize`.
    pub(crate) largest: Option<usize>,
    /// Whether the size limit applies to the whole stored message rather than the body.
    pub(crate) as_stored: bool,
    /// `messageDelayLevel`.
    pub(crate) levels: Option<Vec<i64>>,
    pub(crate) signatures: Signatures,
    pub(crate) account: AccountStatus,
    /// The version code from its response headers; 0 before the first response.
    pub(crate) release: i32,
}

/// Whether a broker requires signed requests (`aclEnable`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Signatures {
    /// ACL is disabled.
    #[default]
    Unchecked,
    /// Unsigned requests are rejected with this remark.
    Checked(String),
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
    pub(crate) fn of(answer: &Command) -> Option<Self> {
        let (remark, release) = (answer.remark(), answer.header.version);
        match answer.header.code {
            // A stock broker supports the request, so one that does not has no stock ACL.
            SUCCESS | REQUEST_CODE_NOT_SUPPORTED => Some(Self::read(&answer.body, release)),
            code if acl::is_denial(code, &remark) => {
                Some(Self { signatures: Signatures::Checked(remark), release, ..Self::default() })
            }
            _ => None,
        }
    }

    /// Parses a response body of `name=value` lines.
    fn read(text: &[u8], release: i32) -> Self {
        let value = |name: &str| {
            let mut lines = text.split(|byte| *byte == b'\n');
            let value =
                lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
            value.map(<[u8]>::trim_ascii)
        };
        let mut stamp = Stamp::default();
        if let Some(region) = value("regionId") {
            stamp.region = Bytes::copy_from_slice(region);
        }
        if let Some(trace_on) = value("traceOn") {
            stamp.trace_on = Bytes::copy_from_slice(trace_on);
        }
        let is_checked = value("aclEnable").is_some_and(|value| value == b"true");
        let largest = value("maxMessageSize").and_then(|size| std::str::from_utf8(size).ok());
        Self {
            stamp: Arc::new(stamp),
            largest: largest.and_then(|size| size.parse().ok()),
            as_stored: release < LIMITS_BODIES,
            levels: value("messageDelayLevel")
                .and_then(|levels| parse_delay_levels(std::str::from_utf8(levels).ok()?).ok()),
            signatures: if is_checked { Signatures::WhiteListed } else { Signatures::Unchecked },
            account: AccountStatus::NotNeeded,
            release,
        }
    }

    /// Whether the broker is known to be version 4.x.
    pub(crate) fn is_4(&self) -> bool {
        (1..=LAST_4).contains(&self.release)
    }

    /// Returns the size limit if a message exceeds it. `overhead` is the number of bytes stored in
    /// addition to the body.
    pub(crate) fn limit_below(&self, body: usize, around: usize) -> Option<usize> {
        let size = if self.as_stored { body.saturating_add(around) } else { body };
        self.largest.filter(|largest| size > *largest)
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
            && let Some((its, ours)) = difference(self.levels.as_deref(), levels)
        {
            let remedy =
                "the broker's delay levels differ: set --delay-levels to its messageDelayLevel";
            tracing::warn!(broker, broker_levels = its, proxy_levels = ours, "{remedy}");
        }
        if before.signatures != self.signatures {
            self.signatures.tell(broker);
        }
        let change = |is: fn(&Self) -> bool| i64::from(is(self)) - i64::from(is(before));
        metrics.upstream_white_listed.inc_by(change(|it| it.signatures == Signatures::WhiteListed));
        let rejected = change(|it| it.account == AccountStatus::Rejected);
        metrics.upstream_account_refused.inc_by(rejected);
        match rejected {
            1 => tracing::warn!(broker, "{ACCOUNT_REFUSED}"),
            -1 => tracing::info!(broker, "the broker accepts the proxy's account again"),
            _ => {}
        }
    }
}

/// Formats both lists if they differ. A mismatch can silently make messages hours early or late.
fn difference(theirs: Option<&[i64]>, ours: &[i64]) -> Option<(String, String)> {
    let text = |levels: &[i64]| {
        let levels = levels.iter().map(|ms| Millis((*ms).into()).to_string());
        levels.collect::<Vec<_>>().join(" ")
    };
    let theirs = theirs.filter(|theirs| !ours.is_empty() && *theirs != ours)?;
    Some((text(theirs), text(ours)))
}

impl Signatures {
    fn tell(&self, broker: &str) {
        match self {
            Self::Unchecked => {}
            Self::Checked(_) => tracing::info!(
                broker,
                "the broker has ACL enabled: delayed messages are held only if they can be \
                 delivered with a valid signature"
            ),
            Self::WhiteListed => tracing::warn!(broker, "{WHITE_LISTED}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::code::request::GET_BROKER_CONFIG;

    #[test]
    fn its_text_is_read_like_properties() {
        let text = "brokerName=a\nregionId=north\ntraceOnly=1\ntraceOn=false\r\nmaxMessageSize=65536\nmessageDelayLevel=1s 5m\n";
        let config = BrokerConfig::read(text.as_bytes(), 407);
        let stamp = Stamp { region: "north".into(), trace_on: "false".into() };
        assert_eq!(
            config,
            BrokerConfig {
                stamp: Arc::new(stamp),
                largest: Some(65_536),
                as_stored: false,
                levels: Some(vec![1_000, 300_000]),
                signatures: Signatures::Unchecked,
                account: AccountStatus::NotNeeded,
                release: 407,
            }
        );
        for text in ["", "maxMessageSize=\n", "maxMessageSize=-1", "xmaxMessageSize=3", "\u{0}"] {
            let unknown = BrokerConfig { release: 407, ..BrokerConfig::default() };
            assert_eq!(BrokerConfig::read(text.as_bytes(), 407), unknown, "{text}");
        }
    }

    #[test]
    fn whether_signatures_are_checked_shows_in_either_answer() {
        let ask = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
        let of = |answer: &Command| BrokerConfig::of(answer).map(|config| config.signatures);
        let words = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
        let refused = Signatures::Checked(words.to_owned());
        assert_eq!(of(&ask.reply(1, Some(words))), Some(refused));
        assert_eq!(of(&ask.reply(1, Some("some other trouble"))), None);
        let mut answer = ask.reply(SUCCESS, None);
        for (text, signatures) in [
            ("aclEnable=true\n", Signatures::WhiteListed),
            ("aclEnable=false\n", Signatures::Unchecked),
        ] {
            answer.body = text.into();
            assert_eq!(of(&answer), Some(signatures));
        }
    }

    #[test]
    fn levels_that_mean_something_else_are_told() {
        let hour = 3_600_000;
        let told = difference(Some(&[1_000, 24 * hour]), &[1_000, hour]);
        assert_eq!(told, Some(("1s 1d".to_owned(), "1s 1h".to_owned())));
        for (theirs, ours) in [(Some(&[1][..]), &[1][..]), (None, &[1]), (Some(&[1]), &[])] {
            assert_eq!(difference(theirs, ours), None, "{theirs:?} {ours:?}");
        }
    }

    #[test]
    fn up_to_4_9_3_the_limit_is_for_all_that_is_stored() {
        for (release, body, limit) in [
            (399, 900, None),
            (399, 901, Some(1_000)),
            (401, 1_000, None),
            (401, 1_001, Some(1_000)),
        ] {
            let config = BrokerConfig::read(b"maxMessageSize=1000", release);
            assert_eq!(config.limit_below(body, 100), limit, "{release} {body}");
        }
        assert_eq!(BrokerConfig::default().limit_below(usize::MAX, 100), None);
    }
}
