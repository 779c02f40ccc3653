//! Rejects a message that its broker would reject, or lose, at the due time (policy P13).
//! [`crate::intercept::validate`] has the limits that all brokers share.

use std::sync::Arc;
use std::time::Duration;

use super::{Admission, Rejection};
use crate::acl::Grant;
use crate::intercept::validate::{MAX_PROPERTIES_BYTES, StoredSize};
use crate::metrics::why;
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::send::{Send, SendField, is_retry_topic};
use crate::upstream::capabilities::{Capability, CommitLog};
use crate::upstream::probe::size::{ProbedSize, SizeVerdict};
use crate::upstream::settings::broker_config::BrokerConfig;

/// The bytes that delivery may add on any broker: `DUE_TIMESTAMP` and two IPv6 hosts.
const DELIVERY_MARGIN: usize = 52;
/// Room for `TIMER_OUT_MS`, and for the region, trace switch, unique key and CRC that 5.x adds.
const ADDED_PROPERTY_BYTES: usize = 192;
/// DLedger's fixed entry buffer, less its entry header.
const MAX_DLEDGER_MESSAGE_BYTES: usize = (4 << 20) - 48;
/// The marker at the end of a commit log file.
const END_OF_FILE_BYTES: usize = 8;
/// A larger message is checked against a limit that is at most [`MAX_LIMIT_AGE`] old.
const SMALL_MESSAGE_BYTES: usize = 4_096;
const MAX_LIMIT_AGE: Duration = Duration::from_secs(1);
const RESTART_NOTE: &str = "; a higher maxMessageSize applies only after the broker restarts";

impl Admission {
    /// The checks without side effects. Returns the configuration that they used.
    pub(super) async fn check_limits(
        &self,
        send: &Command,
        size: StoredSize,
        config: &Arc<BrokerConfig>,
    ) -> Result<Arc<BrokerConfig>, Rejection> {
        if let Some(problem) = fixed_limit_problem(send, size, config) {
            return Err(match config.kind.version {
                0 => Rejection::version_unknown(&self.broker.name),
                _ => self.illegal(&problem),
            });
        }
        // The limit can be changed at run time.
        let max_age = match exceeded_limit(size, config) {
            Some(_) => Duration::ZERO,
            None if config.max_message_size.is_some() && size.total > SMALL_MESSAGE_BYTES => {
                MAX_LIMIT_AGE
            }
            None => return Ok(Arc::clone(config)),
        };
        let refreshed = Box::pin(self.state.config.refreshed(max_age)).await;
        let config = Arc::clone(refreshed.value().unwrap_or(config));
        let Some(limit) = exceeded_limit(size, &config) else { return Ok(config) };
        let note = if config.size_limit_needs_probe() { RESTART_NOTE } else { "" };
        let remark = format!(
            "a message with a body of {} bytes is too large for broker {}: its maxMessageSize is \
             {limit}{note}",
            size.body, self.broker.name
        );
        Err(Rejection::new(MESSAGE_ILLEGAL, why::ILLEGAL, remark))
    }

    /// Asks a broker whose reported limit may not be the one in effect. The topic must exist.
    pub(super) async fn check_effective_limit(
        &self,
        (request, send): (&Command, &Command),
        size: StoredSize,
        config: &BrokerConfig,
        grant: Option<Grant>,
    ) -> Result<(), Rejection> {
        let probed = ProbedSize { body: size.body, properties: size.properties };
        match self.state.probe_size(super::topic_of(send), probed, config, grant).await {
            SizeVerdict::TooLarge => {
                Err(self
                    .illegal(&format!("it rejects a body of {} bytes{RESTART_NOTE}", size.body)))
            }
            SizeVerdict::NoResponse if !request.is_oneway() => {
                Err(Rejection::unavailable(format_args!(
                    "broker {} has not confirmed that it accepts a body of {} bytes",
                    self.broker.name, size.body
                )))
            }
            SizeVerdict::Fits | SizeVerdict::NoResponse | SizeVerdict::NotProbed => Ok(()),
        }
    }

    fn illegal(&self, problem: &str) -> Rejection {
        let remark = format!("broker {} cannot store the message: {problem}", self.broker.name);
        Rejection::new(MESSAGE_ILLEGAL, why::ILLEGAL, remark)
    }
}

/// Returns the reported `maxMessageSize` if the message exceeds it.
fn exceeded_limit(size: StoredSize, config: &BrokerConfig) -> Option<usize> {
    let counted = match config.kind.has(Capability::LimitsBodyOnly) {
        true => size.body,
        false => size.total.saturating_add(DELIVERY_MARGIN),
    };
    config.max_message_size.filter(|limit| counted > *limit)
}

/// The limits that do not change while a broker runs.
fn fixed_limit_problem(send: &Command, size: StoredSize, config: &BrokerConfig) -> Option<String> {
    let kind = config.kind;
    let added = if kind.has(Capability::AddsOnlyCluster) { 0 } else { ADDED_PROPERTY_BYTES };
    let stored = size.total.saturating_add(DELIVERY_MARGIN + added);
    let file_size = config.commit_log_file_size.unwrap_or(usize::MAX);
    if size.properties + added > MAX_PROPERTIES_BYTES {
        let limit = MAX_PROPERTIES_BYTES - added;
        Some(format!("its properties take {} bytes; the limit is {limit}", size.properties))
    } else if size.has_empty_body && !kind.has(Capability::StoresEmptyBody) {
        Some("the body is empty".to_owned())
    } else if kind.commit_log == CommitLog::DLedger && stored > MAX_DLEDGER_MESSAGE_BYTES {
        Some(format!("it takes {stored} bytes; DLedger's limit is {MAX_DLEDGER_MESSAGE_BYTES}"))
    } else if stored.saturating_add(END_OF_FILE_BYTES) > file_size {
        Some(format!("it takes {stored} bytes; mappedFileSizeCommitLog is {file_size}"))
    } else if lacks_retry_limit(send) && !kind.has(Capability::DefaultsMaxReconsumeTimes) {
        Some("a send to a retry topic needs the property MAX_RECONSUME_TIMES".to_owned())
    } else {
        None
    }
}

fn lacks_retry_limit(send: &Command) -> bool {
    Send::of(&send.header).is_some_and(|send| {
        is_retry_topic(send.topic()) && send.field(SendField::MaxReconsumeTimes).is_none()
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::upstream::capabilities::BrokerKind;

    fn config(version: i32, commit_log: CommitLog) -> BrokerConfig {
        BrokerConfig { kind: BrokerKind { version, commit_log }, ..BrokerConfig::default() }
    }

    fn size(body: usize, properties: usize) -> StoredSize {
        StoredSize { body, properties, total: 92 + body + properties, has_empty_body: body == 0 }
    }

    #[test]
    fn limit_applies_to_stored_size_up_to_4_9_3() {
        for (version, body, exceeds) in
            [(399, 856, false), (399, 857, true), (401, 1_000, false), (401, 1_001, true)]
        {
            let max_message_size = Some(1_000);
            let config = BrokerConfig { max_message_size, ..config(version, CommitLog::Standard) };
            let expected = exceeds.then_some(1_000);
            assert_eq!(exceeded_limit(size(body, 0), &config), expected, "{version} {body}");
        }
        assert_eq!(exceeded_limit(size(1 << 30, 0), &BrokerConfig::default()), None);
    }

    #[test]
    fn fixed_limits_depend_on_the_release_and_its_settings() {
        let standard = |version| config(version, CommitLog::Standard);
        let small_files = BrokerConfig { commit_log_file_size: Some(65_536), ..standard(407) };
        for (config, topic, size, expected) in [
            (standard(407), "T", size(0, 32_767), None),
            (standard(479), "T", size(1, 32_575), None),
            (standard(479), "T", size(1, 32_576), Some("the limit is 32575")),
            (standard(479), "T", size(0, 9), Some("the body is empty")),
            (standard(407), "T", size(4 << 20, 9), None),
            (config(407, CommitLog::DLedger), "T", size(4 << 20, 9), Some("DLedger's limit")),
            (small_files.clone(), "T", size(65_000, 9), None),
            (small_files, "T", size(65_500, 9), Some("mappedFileSizeCommitLog is 65536")),
            (standard(399), "%RETRY%g", size(1, 9), None),
            (standard(397), "%RETRY%g", size(1, 9), Some("MAX_RECONSUME_TIMES")),
        ] {
            let send = Command::request(310, &[("b", topic)], Bytes::new());
            match (fixed_limit_problem(&send, size, &config), expected) {
                (None, None) => {}
                (Some(problem), Some(expected)) if problem.contains(expected) => {}
                (problem, _) => panic!("{size:?} on {}: {problem:?}", config.kind),
            }
        }
    }
}
