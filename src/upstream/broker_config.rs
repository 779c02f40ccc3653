//! How a broker is configured, as far as its clients notice: what it puts into its answers to sends, and
//! the largest message that it takes.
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

/// What that means, and the remedy.
pub(crate) const WHITE_LISTED: &str = "the broker checks signatures, but none from the address of this proxy, which is on a white list: whoever \
    reaches the proxy passes without. Take the address off globalWhiteRemoteAddresses, and off the whiteRemoteAddress of accounts, and restart the broker";
pub(crate) const ACCOUNT_REFUSED: &str = "the broker does not know the proxy's --access-key, or its secret is another: nothing is held that the proxy would have to sign";
/// 4.9.4, the first release whose limit is for the body alone.
const LIMITS_BODIES: i32 = 401;

/// What one broker says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BrokerConfig {
    /// What it puts into its answers.
    pub(crate) stamp: Arc<Stamp>,
    /// `maxMessageSize`.
    pub(crate) largest: Option<usize>,
    /// Whether that is for the message as it is stored, and not for its body.
    pub(crate) as_stored: bool,
    /// `messageDelayLevel`.
    pub(crate) levels: Option<Vec<i64>>,
    /// Whether it wants requests to be signed.
    pub(crate) signatures: Signatures,
    pub(crate) account: AccountStatus,
    /// As in the headers of its answers; 0 before the first.
    pub(crate) release: i32,
}

/// What a broker does about the signatures of requests (`aclEnable`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Signatures {
    /// ACL is disabled.
    #[default]
    Unchecked,
    /// It refuses requests without one, in these words.
    Checked(String),
    /// It does that to others, and lets everything pass that comes from the address of this proxy.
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
    /// From its answer to a question that was not signed; `None`: that says nothing.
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

    /// From the text of an answer, lines of `name=value`, and the release of the broker.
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

    /// Whether it is known to be of 4.x.
    pub(crate) fn is_4(&self) -> bool {
        (1..=LAST_4).contains(&self.release)
    }

    /// The limit that a message is over, with this body and so many bytes stored around it.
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
            tracing::warn!(broker, its, ours, "{remedy}");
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

/// Levels that differ make messages early or late by hours, and nothing else tells of it.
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
                "the broker checks signatures: messages with a delay are held if theirs will last"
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
