//! Classifies the broker's response to a delivery, or the lack of one.
//!
//! Pure functions that implement the response table in `docs/design/dispatch.md`.

use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::remoting::send::is_illegal_queue;
use crate::upstream::UpstreamError;
pub(super) use crate::upstream::failed_send::is_maybe_stored;
use crate::upstream::failed_send::{IN_SYNC, PC_SYNCHRONIZED};

/// What to do with a message after a delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Judgement {
    /// The broker stored the message, so it is complete.
    Stored {
        /// The response code (10, 11 or 12) if the flush or replication was not confirmed. A retry
        /// would create a duplicate.
        lesser: Option<&'static str>,
    },
    /// The message did not cause the failure. Its lane backs off and retries indefinitely.
    RetryLane {
        /// The reason, used as a metric label.
        why: &'static str,
        /// Whether the broker reported that it is overloaded.
        busy: bool,
        /// The error message to log.
        words: String,
    },
    /// The topic has fewer queues than when the message was accepted.
    OtherQueue,
    /// The broker rejected a batch. Its messages are retried and classified individually.
    Apart,
    /// The broker rejected this message. Other messages in the lane may still be accepted.
    RetrySlowly {
        /// Response code.
        code: i32,
        /// The broker's remark.
        words: String,
    },
}

/// Classifies the outcome of a plain send.
pub fn judge(outcome: &Result<Command, UpstreamError>) -> Judgement {
    let response = match outcome {
        Ok(response) => response,
        Err(err) => {
            return Judgement::RetryLane {
                why: match err {
                    UpstreamError::Connect { .. } => "connect",
                    UpstreamError::Closed { .. } => "closed",
                    UpstreamError::Timeout { .. } => "timeout",
                },
                busy: false,
                words: err.to_string(),
            };
        }
    };
    let code = response.header.code;
    let remark = || response.remark();
    let retry =
        |why, busy| Judgement::RetryLane { why, busy, words: format!("code {code}: {}", remark()) };
    match code {
        response::SUCCESS => Judgement::Stored { lesser: None },
        response::FLUSH_DISK_TIMEOUT => Judgement::Stored { lesser: Some("10") },
        response::SLAVE_NOT_AVAILABLE => Judgement::Stored { lesser: Some("11") },
        response::FLUSH_SLAVE_TIMEOUT => Judgement::Stored { lesser: Some("12") },
        response::SYSTEM_BUSY => retry("busy", true),
        response::SERVICE_NOT_AVAILABLE => retry("unavailable", false),
        response::SYSTEM_ERROR if is_transient_remark(&remark()) => retry("busy", true),
        _ if is_illegal_queue(code, &remark()) => Judgement::OtherQueue,
        response::SYSTEM_ERROR
        | response::MESSAGE_ILLEGAL
        | response::INVALID_PARAMETER
        | response::NOT_LEADER_FOR_QUEUE
        | response::LMQ_QUOTA_EXCEEDED
        | response::NO_PERMISSION
        | response::TOPIC_NOT_EXIST
        | response::SUBSCRIPTION_GROUP_NOT_EXIST => {
            Judgement::RetrySlowly { code, words: remark() }
        }
        _ => retry("code", false),
    }
}

/// Classifies the outcome of a batch send. A rejection may be caused by a single message or by
/// batching itself.
pub fn judge_batch(outcome: &Result<Command, UpstreamError>) -> Judgement {
    match judge(outcome) {
        // This concerns the queue, which all messages of a batch share.
        moved @ Judgement::RetrySlowly { code: response::NOT_LEADER_FOR_QUEUE, .. } => moved,
        Judgement::RetrySlowly { .. } | Judgement::RetryLane { why: "code", .. } => {
            Judgement::Apart
        }
        other => other,
    }
}

/// Classifies the outcome of a single-message batch. Topic, group and permission errors would also
/// occur in a plain send. Any other rejection may be caused by batching.
pub(super) fn judge_batch_of_one(outcome: &Result<Command, UpstreamError>) -> Judgement {
    match judge(outcome) {
        judgement @ Judgement::RetrySlowly {
            code:
                response::NO_PERMISSION
                | response::TOPIC_NOT_EXIST
                | response::SUBSCRIPTION_GROUP_NOT_EXIST,
            ..
        } => judgement,
        _ => judge_batch(outcome),
    }
}

/// Whether the remark of a code 1 response reports a transient error. Only the prefix is checked,
/// because the rest can contain arbitrary topic and group names.
fn is_transient_remark(remark: &str) -> bool {
    const TRANSIENT_PREFIXES: [&str; 9] = [
        PC_SYNCHRONIZED,
        IN_SYNC,
        "create mapped file failed, ",
        "broker unable to service, until ",
        // Sent by 5.x for a delivery time that is still in the future by the broker's clock.
        "timer message is under flow control, ",
        // Stock brokers send these with code 2.
        "[REJECTREQUEST]",
        "[OVERLOAD]",
        "[TIMEOUT_CLEAN_QUEUE]",
        "[PCBUSY_CLEAN_QUEUE]",
    ];
    TRANSIENT_PREFIXES.iter().any(|prefix| remark.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::remoting::frame::SerializeType;
    use crate::remoting::header::Header;

    fn reply(code: i32, remark: &str) -> Result<Command, UpstreamError> {
        Ok(Command {
            serialize: SerializeType::Json,
            header: Header {
                code,
                remark: (!remark.is_empty()).then(|| Bytes::copy_from_slice(remark.as_bytes())),
                ..Header::default()
            },
            body: Bytes::new(),
        })
    }

    fn stored(lesser: Option<&'static str>) -> Judgement {
        Judgement::Stored { lesser }
    }

    fn retry_lane(why: &'static str, busy: bool, words: &str) -> Judgement {
        Judgement::RetryLane { why, busy, words: words.to_owned() }
    }

    fn retry_slowly(code: i32, words: &str) -> Judgement {
        Judgement::RetrySlowly { code, words: words.to_owned() }
    }

    #[test]
    fn classifies_every_response_code() {
        let table = [
            (0, "", stored(None)),
            (10, "", stored(Some("10"))),
            (11, "", stored(Some("11"))),
            (12, "", stored(Some("12"))),
            (2, "[OVERLOAD]x", retry_lane("busy", true, "code 2: [OVERLOAD]x")),
            (2, "", retry_lane("busy", true, "code 2: ")),
            (14, "full", retry_lane("unavailable", false, "code 14: full")),
            (215, "", retry_lane("code", false, "code 215: ")),
            (3, "", retry_lane("code", false, "code 3: ")),
            (-1, "", retry_lane("code", false, "code -1: ")),
            (i32::MAX, "", retry_lane("code", false, "code 2147483647: ")),
            (13, "too long", retry_slowly(13, "too long")),
            (16, "", retry_slowly(16, "")),
            (17, "not exist", retry_slowly(17, "not exist")),
            (26, "", retry_slowly(26, "")),
            (
                29,
                "The specified topic is blank.",
                retry_slowly(29, "The specified topic is blank."),
            ),
            (501, "", retry_slowly(501, "")),
            (2017, "", retry_slowly(2017, "")),
            (1, "", retry_slowly(1, "")),
            (1, "AclException: no", retry_slowly(1, "AclException: no")),
        ];
        for (code, remark, expected) in table {
            assert_eq!(judge(&reply(code, remark)), expected, "{code} {remark}");
        }
    }

    #[test]
    fn rejected_batch_is_split_without_blaming_a_message() {
        for (code, remark) in [(1, ""), (3, ""), (13, "too long"), (16, ""), (17, ""), (215, "")] {
            assert_eq!(judge_batch(&reply(code, remark)), Judgement::Apart, "{code} {remark}");
        }
        for (code, remark) in
            [(0, ""), (10, ""), (2, ""), (14, ""), (501, ""), (1, "request queueId[9] is illegal")]
        {
            let outcome = reply(code, remark);
            assert_eq!(judge_batch(&outcome), judge(&outcome), "{code} {remark}");
            assert_eq!(judge_batch_of_one(&outcome), judge(&outcome), "{code} {remark}");
        }
    }

    #[test]
    fn topic_error_in_batch_of_one_rejects_the_message() {
        for code in [16, 17, 26] {
            assert_eq!(judge_batch_of_one(&reply(code, "no")), retry_slowly(code, "no"));
        }
        for code in [1, 3, 13, 215] {
            assert_eq!(judge_batch_of_one(&reply(code, "no")), Judgement::Apart, "{code}");
        }
    }

    #[test]
    fn code_1_is_classified_by_remark() {
        let busy = [
            "[PC_SYNCHRONIZED]broker busy, start flow control for a while",
            "create mapped file failed, server is busy or broken.",
            "broker unable to service, until 2026-01-01",
            "in-sync replicas not enough",
            "timer message is under flow control, max num limit is 9",
            "[TIMEOUT_CLEAN_QUEUE]broker queue wait time: 201ms",
            "[REJECTREQUEST]system",
        ];
        for remark in busy {
            let words = format!("code 1: {remark}");
            assert_eq!(judge(&reply(1, remark)), retry_lane("busy", true, &words));
        }
        let illegal = "request queueId[9] is illegal, TopicConfig [topicName=T, readQueueNums=4]";
        assert_eq!(judge(&reply(1, illegal)), Judgement::OtherQueue);
        assert_eq!(judge(&reply(29, illegal)), Judgement::OtherQueue);
        assert_eq!(judge(&reply(13, illegal)), retry_slowly(13, illegal));
        let old = "request queueId[9] is illagal, TopicConfig [topicName=T] Producer: 10.0.0.1:5";
        assert_eq!(judge(&reply(1, old)), Judgement::OtherQueue);
    }

    #[test]
    fn names_quoted_in_remark_are_ignored() {
        for name in ["busy-t", "[OVERLOAD]", "broker unable to service", "[PC_SYNCHRONIZED]"] {
            let shrunk = format!("request queueId[9] is illegal, TopicConfig [topicName={name}]");
            assert_eq!(judge(&reply(1, &shrunk)), Judgement::OtherQueue);
            for remark in [
                format!("The specified topic[{name}] contains illegal characters"),
                format!("topic[{name}] not exist"),
                format!(
                    "org.apache.rocketmq.acl.common.AclException: {name} queueId[1] is illegal"
                ),
            ] {
                assert_eq!(judge(&reply(1, &remark)), retry_slowly(1, &remark));
                assert!(!is_maybe_stored(&reply(1, &remark)), "{remark}");
            }
        }
    }

    #[test]
    fn detects_possibly_stored_messages() {
        let busy = "[PC_SYNCHRONIZED]broker busy, start flow control for a while";
        for (code, remark, maybe_stored) in [
            (1, busy, true),
            (2, busy, true),
            (1, "in-sync replicas not enough", true),
            (1, "UNKNOWN_ERROR", true),
            (1, "UNKNOWN_ERROR DEFAULT", false),
            (1, "", false),
            (2, "[TIMEOUT_CLEAN_QUEUE]broker busy, start flow control for a while", false),
            (14, "service not available now", false),
            (13, "the message is illegal", false),
            (0, "", false),
        ] {
            assert_eq!(is_maybe_stored(&reply(code, remark)), maybe_stored, "{code} {remark}");
        }
    }

    #[test]
    fn transport_errors_retry_the_lane() {
        let address = || "10.0.0.1:10911".to_owned();
        let connect = UpstreamError::Connect { address: address(), why: "refused".to_owned() };
        let closed = UpstreamError::Closed { address: address(), why: "reset".to_owned() };
        let timeout = UpstreamError::Timeout { address: address(), after: Duration::from_secs(3) };
        for (err, why) in [(connect, "connect"), (closed, "closed"), (timeout, "timeout")] {
            let words = err.to_string();
            let outcome = Err(err);
            assert_eq!(judge(&outcome), retry_lane(why, false, &words));
            assert_eq!(is_maybe_stored(&outcome), why != "connect");
        }
    }
}
