//! The broker behavior that the proxy relies on, by release and commit log, with the evidence.
//!
//! No other module compares version codes. Every capability is worded so that lacking it is the
//! conservative case, and a release that is not listed has none. `tests/run.sh conformance` tests
//! the table against stock brokers.

use std::fmt;
use std::ops::RangeInclusive;

const V4_2_0: i32 = 252;
const V4_3_0: i32 = 273;
const V4_5_0: i32 = 313;
const V4_6_0: i32 = 333;
const V4_8_0: i32 = 373;
const V4_9_1: i32 = 395;
const V4_9_3: i32 = 399;
const V4_9_4: i32 = 401;
const V4_9_5: i32 = 403;
const V4_9_8: i32 = 409;
const V5_0_0: i32 = 413;
const V5_1_4: i32 = 441;
const NEWEST: i32 = 515;

/// The releases whose source was checked, with the version code in their response headers.
const RELEASES: [(i32, &str); 37] = [
    // 4.2.0 reports the version code of its snapshot build.
    (V4_2_0, "4.2.0"),
    (V4_3_0, "4.3.0"),
    (275, "4.3.1"),
    (277, "4.3.2"),
    (293, "4.4.0"),
    (V4_5_0, "4.5.0"),
    (315, "4.5.1"),
    (317, "4.5.2"),
    (V4_6_0, "4.6.0"),
    (335, "4.6.1"),
    (353, "4.7.0"),
    (355, "4.7.1"),
    (V4_8_0, "4.8.0"),
    (393, "4.9.0"),
    (V4_9_1, "4.9.1"),
    (397, "4.9.2"),
    (V4_9_3, "4.9.3"),
    (V4_9_4, "4.9.4"),
    (V4_9_5, "4.9.5"),
    (405, "4.9.6"),
    (407, "4.9.7"),
    (V4_9_8, "4.9.8"),
    (V5_0_0, "5.0.0"),
    (433, "5.1.0"),
    (435, "5.1.1"),
    (437, "5.1.2"),
    (439, "5.1.3"),
    (V5_1_4, "5.1.4"),
    (453, "5.2.0"),
    (473, "5.3.0"),
    (475, "5.3.1"),
    (477, "5.3.2"),
    (479, "5.3.3"),
    (481, "5.3.4"),
    (493, "5.4.0"),
    (513, "5.5.0"),
    (NEWEST, "5.5.1"),
];

/// A behavior of brokers. The comments name the evidence in RocketMQ's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    /// Stores a batch at contiguous queue offsets, and ignores `DELAY` in its entries.
    ///
    /// `CommitLog` numbers a batch under its lock. `DLedgerCommitLog` rejects batches up to 4.7.1.
    /// In 4.8.0, its `asyncPutMessages` numbers them before it takes the lock: concurrent sends get
    /// the same offset, and all but one can never be read. 4.9.0 renumbers them under the lock.
    Batches,
    /// `SendMessageProcessor` adds `CLUSTER` to a single message.
    AddsCluster,
    /// `SendMessageProcessor` removes `WAIT` from a single message.
    RemovesWait,
    /// Has no timer of its own, so it ignores the `TIMER_*` properties.
    IgnoresTimers,
    /// `HookUtils.checkIfTimerMessage` ignores those properties beside `TIMER_OUT_MS`.
    HonorsTimerOutMs,
    /// Keeps a half message in a system topic, and checks back while its transaction is open.
    ///
    /// `TransactionalMessageService` was added in 4.3.0. Without a check-back, a commit that the
    /// proxy cannot complete before it stops would be lost.
    ChecksBack,
    /// Applies `maxMessageSize` to the body, not to the whole stored message (`MessageExtEncoder`).
    LimitsBodyOnly,
    /// Applies a `maxMessageSize` that was changed at run time (`CommitLog.updateMaxMessageSize`).
    /// Other brokers report the new value, but keep the old one in some or all of their threads.
    UpdatesSizeLimit,
    /// Checks the size of a send that sysFlag marks as rolled back, and then shows it to no
    /// consumer (`CommitLogDispatcherBuildConsumeQueue`, `IndexService`).
    HidesRolledBack,
    /// Adds no property but `CLUSTER`. `SendMessageProcessor` of 5.x adds several.
    AddsOnlyCluster,
    /// Stores an empty body, which `HookUtils.checkBeforePutMessage` of 5.x rejects.
    StoresEmptyBody,
    /// Accepts a send to a retry topic without `maxReconsumeTimes`. Up to 4.9.2,
    /// `handleRetryAndDLQ` throws an exception.
    DefaultsMaxReconsumeTimes,
    /// Accepts a send without `unitMode` or `batch`. `SendMessageRequestHeaderV2` of 5.2.0 throws
    /// an exception; later releases are not relied on.
    DefaultsHeaderFlags,
    /// Authorizes a send-back by its group alone. Up to 4.9.3, `PlainAccessValidator` also requires
    /// PUB on `originTopic`.
    AuthorizesSendBackByGroup,
}

/// The releases that have a capability.
struct Support {
    releases: RangeInclusive<i32>,
    /// The releases that lack the capability with DLedger.
    except_dledger: Option<RangeInclusive<i32>>,
}

impl Capability {
    fn support(self) -> Support {
        let (releases, except_dledger) = match self {
            Self::Batches => (V4_3_0..=V4_9_8, Some(V4_5_0..=V4_8_0)),
            Self::AddsCluster => (V4_6_0..=NEWEST, None),
            Self::RemovesWait => (V4_9_1..=V4_9_8, None),
            Self::IgnoresTimers => (V4_2_0..=V4_9_8, None),
            Self::HonorsTimerOutMs => (V5_0_0..=NEWEST, None),
            Self::ChecksBack => (V4_3_0..=NEWEST, None),
            Self::LimitsBodyOnly => (V4_9_4..=NEWEST, None),
            Self::UpdatesSizeLimit => (V4_9_5..=NEWEST, Some(V4_9_5..=NEWEST)),
            Self::HidesRolledBack => (V4_2_0..=NEWEST, None),
            Self::AddsOnlyCluster => (V4_2_0..=V4_9_8, None),
            Self::StoresEmptyBody => (V4_2_0..=V4_9_8, None),
            Self::DefaultsHeaderFlags => (V4_2_0..=V5_1_4, None),
            Self::AuthorizesSendBackByGroup => (V4_9_4..=NEWEST, None),
            Self::DefaultsMaxReconsumeTimes => (V4_9_3..=NEWEST, None),
        };
        Support { releases, except_dledger }
    }
}

/// How a broker stores messages (`enableDLegerCommitLog`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CommitLog {
    Standard,
    DLedger,
    /// The broker's configuration cannot be read.
    #[default]
    Unknown,
}

/// A broker's release and commit log. Neither changes without a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerKind {
    /// The version code from its response headers; 0 before the first response.
    pub(crate) version: i32,
    pub(crate) commit_log: CommitLog,
}

impl BrokerKind {
    /// A broker whose commit log is unknown.
    pub(crate) const fn of_version(version: i32) -> Self {
        Self { version, commit_log: CommitLog::Unknown }
    }

    /// `None` if the release is not in the table.
    pub(crate) fn release(self) -> Option<&'static str> {
        let index = RELEASES.binary_search_by_key(&self.version, |(code, _)| *code).ok()?;
        Some(RELEASES[index].1)
    }

    pub(crate) fn has(self, capability: Capability) -> bool {
        let Support { releases, except_dledger } = capability.support();
        let is_exception = self.commit_log != CommitLog::Standard
            && except_dledger.is_some_and(|releases| releases.contains(&self.version));
        self.release().is_some() && releases.contains(&self.version) && !is_exception
    }

    /// Whether it is a build of 4.x or older. That proves no capability.
    pub(crate) fn predates_5x(self) -> bool {
        (1..V5_0_0).contains(&self.version)
    }

    /// What an operator should know about a broker whose release is not in the table.
    pub(crate) fn unlisted_warning(self) -> Option<String> {
        let (_, oldest) = RELEASES[0];
        let (_, newest) = RELEASES[RELEASES.len() - 1];
        if self.release().is_some() {
            return None;
        }
        Some(format!(
            "{self} is not a supported release ({oldest} to {newest}): it gets no batches, and \
             delayed transactions are rejected. Use a supported release or a newer proxy"
        ))
    }
}

impl fmt::Display for BrokerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.release() {
            Some(release) => write!(f, "RocketMQ {release}")?,
            None => write!(f, "version code {}", self.version)?,
        }
        match self.commit_log {
            CommitLog::DLedger => f.write_str(" with DLedger"),
            CommitLog::Standard | CommitLog::Unknown => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_sorted_for_the_binary_search() {
        assert!(RELEASES.is_sorted_by(|a, b| a.0 < b.0));
    }

    #[test]
    fn dledger_gets_batches_only_from_4_9_0() {
        for (version, standard, dledger_or_unknown) in [
            (252, false, false),
            (293, true, true),
            (355, true, false),
            (373, true, false),
            (393, true, true),
            (409, true, true),
            (413, false, false),
        ] {
            let has = |commit_log| BrokerKind { version, commit_log }.has(Capability::Batches);
            assert_eq!(has(CommitLog::Standard), standard, "{version}");
            assert_eq!(has(CommitLog::DLedger), dledger_or_unknown, "{version}");
            assert_eq!(has(CommitLog::Unknown), dledger_or_unknown, "{version}");
        }
    }

    #[test]
    fn unlisted_release_has_no_capability_and_a_warning() {
        for version in [0, 232, 408, 411, 415, NEWEST + 2, i32::MAX] {
            let kind = BrokerKind { version, commit_log: CommitLog::Standard };
            for capability in
                [Capability::Batches, Capability::IgnoresTimers, Capability::ChecksBack]
            {
                assert!(!kind.has(capability), "{version} {capability:?}");
            }
            let start = format!("version code {version} is not a supported release (4.2.0 to ");
            assert!(kind.unlisted_warning().unwrap().starts_with(&start));
        }
        assert_eq!(BrokerKind::of_version(407).unlisted_warning(), None);
    }
}
