//! The broker settings that the proxy depends on. This is the only parser of a broker's
//! configuration, and [`super::config_poller`] keeps the result current.

use std::sync::Arc;

use bytes::Bytes;

use super::broker_timers::BrokerTimers;
use super::store_settings::{ConfigText, StoreSettings};
use crate::acl::{self, MissingPermission};
use crate::config::{format_levels, parse_delay_levels};
use crate::metrics::Metrics;
use crate::remoting::code::request::GET_BROKER_CONFIG;
use crate::remoting::code::response::{NO_PERMISSION, REQUEST_CODE_NOT_SUPPORTED, SUCCESS};
use crate::remoting::command::Command;
use crate::remoting::send::Stamp;
use crate::upstream::capabilities::{BrokerKind, Capability, CommitLog};
use crate::upstream::identity::fingerprint::Fingerprint;

/// Why a whitelist keeps a proxy without `--acl file` from serving other hosts, and the remedy.
pub(crate) const WHITE_LIST_WARNING: &str = "\
     its ACL has the proxy's address on a whitelist, so it does not check the proxy's clients, and \
     those on other hosts are rejected. Start the proxy with --acl file and --acl-dir, or remove \
     the address from globalWhiteRemoteAddresses and from each account's whiteRemoteAddress";
/// Why `--acl none` rejects a delayed send to a broker with ACL, and the remedy.
pub(crate) const UNCHECKED_SENDER: &str = "\
     ACL is enabled, and the proxy cannot check the sender of a delayed message. Start the proxy \
     with --acl file, --acl-dir, --access-key and --secret-key-file";
pub(crate) const ACCOUNT_REJECTED_WARNING: &str = "\
     the broker rejected the proxy's account, so messages that the proxy must sign cannot be \
     held; check --access-key and its secret key";
pub(crate) const UNAVAILABLE_LEVELS_WARNING: &str = "\
     its messageDelayLevel is unknown, so sends with a delay level are rejected; set \
     --delay-levels to the broker's table, or to off";
const UNSIGNED_REMARK: &str = "the broker has ACL 2.0 enabled, and the request is not signed";
const PENDING_LEVELS_WARNING: &str = "\
     its messageDelayLevel was changed at run time; the broker and the proxy keep the earlier \
     table until the broker restarts";

/// The configuration reported by one broker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct BrokerConfig {
    /// The fields that it adds to send responses.
    pub(crate) stamp: Arc<Stamp>,
    /// `maxMessageSize`.
    pub(crate) max_message_size: Option<usize>,
    /// `mappedFileSizeCommitLog`. A broker acknowledges a larger request, but does not store it.
    pub(crate) commit_log_file_size: Option<usize>,
    /// `sendMessageThreadPoolNums`.
    pub(crate) send_threads: Option<usize>,
    pub(crate) levels: DelayLevels,
    /// Whether the broker reports new levels that take effect only when it restarts.
    pub(crate) has_pending_levels: bool,
    pub(crate) acl: BrokerAclMode,
    /// Whether it has ACL 2.0 enabled, which keeps the users and their permissions at the broker.
    pub(crate) has_acl_v2: bool,
    pub(crate) account: AccountStatus,
    /// Why a valid account cannot read the configuration.
    pub(crate) missing_permission: Option<MissingPermission>,
    /// `None` if the broker has not returned its settings.
    pub(crate) store: Option<StoreSettings>,
    /// `None` unless it has the timer settings of 5.x.
    pub(crate) timers: Option<BrokerTimers>,
    pub(crate) kind: BrokerKind,
    /// `brokerName`.
    pub(crate) name: Option<String>,
    /// The configuration's `DataVersion`. `None` unless a setting was changed at run time.
    pub(crate) data_version: Option<Bytes>,
    pub(crate) fingerprint: Fingerprint,
}

/// A broker's `messageDelayLevel`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum DelayLevels {
    #[default]
    NotReadYet,
    /// The broker denies access to its configuration, or the configuration has no valid table.
    Unavailable,
    /// Milliseconds, level 1 first. Never empty.
    Table(Vec<i64>),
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
            SUCCESS | REQUEST_CODE_NOT_SUPPORTED => Some(Self {
                data_version: data_version(response),
                fingerprint: Fingerprint::of(response),
                ..Self::parse(&response.body, version)
            }),
            code if acl::is_denial(code, &remark) => {
                let kind = BrokerKind::of_version(version);
                let missing_permission = MissingPermission::of(GET_BROKER_CONFIG, &remark);
                let acl = BrokerAclMode::Enforced(remark);
                // ACL 1.0 denies a request with a general error.
                let has_acl_v2 = code == NO_PERMISSION && !kind.predates_5x();
                let levels = DelayLevels::Unavailable;
                Some(Self { acl, has_acl_v2, missing_permission, kind, levels, ..Self::default() })
            }
            _ => None,
        }
    }

    /// The broker's remark, if it has denied the request for its configuration.
    pub(crate) fn denial(&self) -> Option<&str> {
        match &self.acl {
            BrokerAclMode::Enforced(remark) if self.store.is_none() => Some(remark),
            _ => None,
        }
    }

    fn parse(text: &[u8], version: i32) -> Self {
        let text = ConfigText(text);
        let mut stamp = Stamp::default();
        if let Some(region) = text.value("regionId") {
            stamp.region = Bytes::copy_from_slice(region);
        }
        if let Some(trace_on) = text.value("traceOn") {
            stamp.trace_on = Bytes::copy_from_slice(trace_on);
        }
        let has_acl_v2 =
            text.is_true("authenticationEnabled") || text.is_true("authorizationEnabled");
        let acl = if has_acl_v2 {
            BrokerAclMode::Enforced(UNSIGNED_REMARK.to_owned())
        } else if text.is_true("aclEnable") {
            BrokerAclMode::WhiteListed
        } else {
            BrokerAclMode::Disabled
        };
        let commit_log = match text.value("enableDLegerCommitLog") {
            Some(b"true") => CommitLog::DLedger,
            Some(b"false") => CommitLog::Standard,
            _ => CommitLog::Unknown,
        };
        Self {
            stamp: Arc::new(stamp),
            max_message_size: text.number("maxMessageSize"),
            // The second spelling is that of releases up to 4.5.1.
            commit_log_file_size: text
                .number("mappedFileSizeCommitLog")
                .or_else(|| text.number("mapedFileSizeCommitLog")),
            send_threads: text.number("sendMessageThreadPoolNums"),
            levels: text
                .value("messageDelayLevel")
                .and_then(|levels| parse_delay_levels(std::str::from_utf8(levels).ok()?).ok())
                .filter(|levels| !levels.is_empty())
                .map_or(DelayLevels::Unavailable, DelayLevels::Table),
            acl,
            has_acl_v2,
            store: Some(StoreSettings::parse(text)),
            timers: BrokerTimers::parse(text),
            kind: BrokerKind { version, commit_log },
            name: text.value("brokerName").map(|name| String::from_utf8_lossy(name).into_owned()),
            ..Self::default()
        }
    }

    /// The broker's name, if it is known and differs from `listed`. Name servers keep trailing
    /// spaces and the parser removes them, so `listed` is trimmed.
    pub(crate) fn name_other_than(&self, listed: &str) -> Option<&str> {
        self.name.as_deref().filter(|name| *name != listed.trim_ascii())
    }

    /// Whether the broker may still apply an earlier `maxMessageSize` than the one it reports.
    pub(crate) fn size_limit_needs_probe(&self) -> bool {
        self.data_version.is_some() && !self.kind.has(Capability::UpdatesSizeLimit)
    }

    /// Keeps what was read `earlier` from the same broker process, where that is still in effect.
    /// A broker reports a value that was changed at run time, but may go on using the old one.
    pub(in crate::upstream) fn keep_values_in_effect(&mut self, earlier: &Self) {
        if matches!(earlier.levels, DelayLevels::Table(_)) && self.levels != earlier.levels {
            self.has_pending_levels = matches!(self.levels, DelayLevels::Table(_));
            self.levels = earlier.levels.clone();
        }
        if !self.kind.has(Capability::UpdatesSizeLimit) {
            // A lower limit applies too, since the broker may restart before the due time.
            self.max_message_size =
                self.max_message_size.into_iter().chain(earlier.max_message_size).min();
        }
    }

    /// What an operator should know about this broker. `own_levels` is `--delay-levels`, if given.
    pub(crate) fn warnings(&self, own_levels: Option<&[i64]>) -> Vec<String> {
        let levels = match (&self.levels, own_levels) {
            (DelayLevels::Table(theirs), Some(ours)) if !ours.is_empty() && theirs != ours => {
                Some(format!(
                    "its messageDelayLevel is \"{}\", but --delay-levels is \"{}\", so messages \
                     with a level arrive at other times than without the proxy; remove \
                     --delay-levels to use the broker's table",
                    format_levels(theirs),
                    format_levels(ours)
                ))
            }
            (DelayLevels::Table(_), None) if self.has_pending_levels => {
                Some(PENDING_LEVELS_WARNING.to_owned())
            }
            // With ACL, levels need an account anyway, and a rejected account has its own warning.
            (DelayLevels::Unavailable, None) if !matches!(self.acl, BrokerAclMode::Enforced(_)) => {
                Some(UNAVAILABLE_LEVELS_WARNING.to_owned())
            }
            _ => None,
        };
        let has_responded = self.levels != DelayLevels::NotReadYet;
        let unlisted = self.kind.unlisted_warning().filter(|_| has_responded);
        unlisted.into_iter().chain(levels).chain(self.permission_warning()).collect()
    }

    pub(crate) fn permission_warning(&self) -> Option<String> {
        let missing = self.missing_permission.as_ref()?;
        Some(format!(
            "the proxy cannot read its delay levels and limits; grant {missing} to the proxy's \
             account (--access-key)"
        ))
    }

    /// Logs and counts what has changed since `before`.
    pub(in crate::upstream) fn report_changes(
        &self,
        before: &Self,
        own_levels: Option<&[i64]>,
        broker: &str,
        metrics: &Metrics,
    ) {
        let logged = before.warnings(own_levels);
        for warning in self.warnings(own_levels).iter().filter(|it| !logged.contains(it)) {
            tracing::warn!(broker, "{warning}");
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

/// A request whose response shows whether the broker demands signatures. It has a field, because
/// the ACL check of 4.4.0 throws an exception on a request without one.
pub(crate) fn unsigned_request(code: i32) -> Command {
    Command::request(code, &[("unused", "0")], Bytes::new())
}

/// The configuration's data version, such as `{"counter":1,"timestamp":1766000000000}`, unless
/// its counter shows that nothing has changed since the broker started.
fn data_version(response: &Command) -> Option<Bytes> {
    let version = response.header.ext.get("version")?;
    let counter = serde_json::from_slice::<serde_json::Value>(version).ok()?["counter"].as_u64()?;
    // A copy, so that the cache does not keep the whole frame in memory.
    (counter > 0).then(|| Bytes::copy_from_slice(version))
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
            Self::WhiteListed => tracing::info!(
                broker,
                "the broker's ACL has the proxy's address on a whitelist: clients on other hosts \
                 are admitted only by the rules of --acl file"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_config_as_properties() {
        let text = "brokerName=a\nregionId=north\ntraceOnly=1\ntraceOn=false\r\nmaxMessageSize=65536\nmessageDelayLevel=1s 5m\n";
        let config = BrokerConfig::parse(text.as_bytes(), 407);
        let stamp = Stamp { region: "north".into(), trace_on: "false".into() };
        assert_eq!(
            config,
            BrokerConfig {
                timers: None,
                stamp: Arc::new(stamp),
                max_message_size: Some(65_536),
                commit_log_file_size: None,
                send_threads: None,
                levels: DelayLevels::Table(vec![1_000, 300_000]),
                has_pending_levels: false,
                acl: BrokerAclMode::Disabled,
                has_acl_v2: false,
                account: AccountStatus::NotNeeded,
                missing_permission: None,
                store: Some(StoreSettings::default()),
                kind: BrokerKind::of_version(407),
                name: Some("a".to_owned()),
                data_version: None,
                fingerprint: Fingerprint::default(),
            }
        );
        for text in ["", "maxMessageSize=\n", "maxMessageSize=-1", "xmaxMessageSize=3", "\u{0}"] {
            let unknown = BrokerConfig {
                kind: BrokerKind::of_version(407),
                levels: DelayLevels::Unavailable,
                store: Some(StoreSettings::default()),
                ..Default::default()
            };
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
            ("authorizationEnabled=true\n", BrokerAclMode::Enforced(UNSIGNED_REMARK.to_owned())),
        ] {
            response.body = text.into();
            assert_eq!(mode_of(&response), Some(mode));
        }
    }

    #[test]
    fn warns_only_about_levels_that_differ_or_are_unknown() {
        let custom = BrokerConfig::parse(b"messageDelayLevel=1s 24h", 407);
        let [warning] = &custom.warnings(Some(&[1_000, 3_600_000]))[..] else { panic!() };
        assert!(warning.contains(r#"is "1s 1d", but --delay-levels is "1s 1h""#), "{warning}");
        for own_levels in [None, Some(&[][..]), Some(&[1_000, 86_400_000])] {
            assert_eq!(custom.warnings(own_levels), [""; 0], "{own_levels:?}");
        }
        for text in ["", "messageDelayLevel=off", "messageDelayLevel=1s,5s"] {
            let unknown = BrokerConfig::parse(text.as_bytes(), 407);
            assert_eq!(unknown.warnings(None), [UNAVAILABLE_LEVELS_WARNING], "{text}");
            assert_eq!(unknown.warnings(Some(&[1_000])), [""; 0], "{text}");
        }
        assert_eq!(BrokerConfig::default().warnings(None), [""; 0]);
    }

    #[test]
    fn values_that_are_only_reported_do_not_apply() {
        let at_start = BrokerConfig::parse(b"messageDelayLevel=1h\nmaxMessageSize=1000", 355);
        let mut changed = BrokerConfig::parse(b"messageDelayLevel=1s\nmaxMessageSize=2000", 355);
        changed.keep_values_in_effect(&at_start);
        assert_eq!(changed.max_message_size, Some(1_000));
        assert_eq!(changed.levels, DelayLevels::Table(vec![3_600_000]));
        assert_eq!(changed.warnings(None), [PENDING_LEVELS_WARNING]);
    }

    #[test]
    fn reported_size_limit_is_doubted_only_after_a_change_that_may_not_apply() {
        let request = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
        for (version, dledger, counter, is_doubted) in [
            (355, false, 0, false),
            (355, false, 1, true),
            (407, false, 1, false),
            (407, true, 1, true),
        ] {
            let mut response = request.reply(SUCCESS, None);
            response.header.version = version;
            let data_version = format!(r#"{{"counter":{counter},"timestamp":5}}"#);
            response.header.ext.set("version".into(), data_version.into());
            response.body = format!("enableDLegerCommitLog={dledger}").into();
            let config = BrokerConfig::from_response(&response).unwrap();
            assert_eq!(config.size_limit_needs_probe(), is_doubted, "{config:?}");
        }
    }
}
