//! Classifies the broker's response to a delivery, or the lack of one.
//!
//! Pure functions that implement the response table in `docs/design/dispatch.md`.

use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::upstream::UpstreamError;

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
    let answer = match outcome {
        Ok(answer) => answer,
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
    let code = answer.header.code;
    let remark = || {
        let remark = answer.header.remark.as_deref().unwrap_or_default();
        String::from_utf8_lossy(remark).into_owned()
    };
    let retry =
        |why, busy| Judgement::RetryLane { why, busy, words: format!("code {code}: {}", remark()) };
    match code {
        response::SUCCESS => Judgement::Stored { lesser: None },
        response::FLUSH_DISK_TIMEOUT => Judgement::Stored { lesser: Some("10") },
        response::SLAVE_NOT_AVAILABLE => Judgement::Stored { lesser: Some("11") },
        response::FLUSH_SLAVE_TIMEOUT => Judgement::Stored { lesser: Some("12") },
        response::SYSTEM_BUSY => retry("busy", true),
        response::SERVICE_NOT_AVAILABLE => retry("unavailable", false),
        response::SYSTEM_ERROR if says_not_now(&remark()) => retry("busy", true),
        response::SYSTEM_ERROR if says_illegal_queue(&remark()) => Judgement::OtherQueue,
        response::SYSTEM_ERROR
        | response::MESSAGE_ILLEGAL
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
        judged @ Judgement::RetrySlowly {
            code:
                response::NO_PERMISSION
                | response::TOPIC_NOT_EXIST
                | response::SUBSCRIPTION_GROUP_NOT_EXIST,
            ..
        } => judged,
        _ => judge_batch(outcome),
    }
}

/// Whether the broker may have stored the message without confirming it. A DLedger leader already
/// has the message in its log when it times out waiting for a quorum or loses leadership.
pub(super) fn leaves_open(outcome: &Result<Command, UpstreamError>) -> bool {
    let answer = match outcome {
        Ok(answer) => answer,
        Err(err) => return !matches!(err, UpstreamError::Connect { .. }),
    };
    let remark = answer.header.remark.as_deref().unwrap_or_default();
    // Since 5.3.1, `[PC_SYNCHRONIZED]` comes with code 2.
    matches!(answer.header.code, response::SYSTEM_ERROR | response::SYSTEM_BUSY)
        && (remark == b"UNKNOWN_ERROR"
            || [PC_SYNCHRONIZED, IN_SYNC].iter().any(|open| remark.starts_with(open.as_bytes())))
}

const PC_SYNCHRONIZED: &str = "[PC_SYNCHRONIZED]";
const IN_SYNC: &str = "in-sync replicas not enough";

/// Whether the remark of a code 1 response reports a transient error. Only the prefix is checked,
/// because the rest can contain arbitrary topic and group names.
fn says_not_now(remark: &str) -> bool {
    const NOT_NOW: [&str; 9] = [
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
    NOT_NOW.iter().any(|words| remark.starts_with(words))
}

/// Matches `request queueId[9] is illegal, TopicConfig [...]`. 4.0.0 spells it "illagal".
fn says_illegal_queue(remark: &str) -> bool {
    let behind = remark.strip_prefix("request queueId[").and_then(|rest| rest.split_once(']'));
    behind.is_some_and(|(queue, rest)| {
        queue.parse::<i32>().is_ok()
            && [" is illegal", " is illagal"].iter().any(|words| rest.starts_with(words))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::remoting::frame::SerializeType;
    use crate::remoting::header::Header;

    fn answer(code: i32, remark: &str) -> Result<Command, UpstreamError> {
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

    fn lane(why: &'static str, busy: bool, words: &str) -> Judgement {
        Judgement::RetryLane { why, busy, words: words.to_owned() }
    }

    fn slowly(code: i32, words: &str) -> Judgement {
        Judgement::RetrySlowly { code, words: words.to_owned() }
    }

    #[test]
    fn every_code_of_the_table() {
        let table = [
            (0, "", stored(None)),
            (10, "", stored(Some("10"))),
            (11, "", stored(Some("11"))),
            (12, "", stored(Some("12"))),
            (2, "[OVERLOAD]x", lane("busy", true, "code 2: [OVERLOAD]x")),
            (2, "", lane("busy", true, "code 2: ")),
            (14, "full", lane("unavailable", false, "code 14: full")),
            (215, "", lane("code", false, "code 215: ")),
            (3, "", lane("code", false, "code 3: ")),
            (-1, "", lane("code", false, "code -1: ")),
            (i32::MAX, "", lane("code", false, "code 2147483647: ")),
            (13, "too long", slowly(13, "too long")),
            (16, "", slowly(16, "")),
            (17, "not exist", slowly(17, "not exist")),
            (26, "", slowly(26, "")),
            (1, "", slowly(1, "")),
            (1, "AclException: no", slowly(1, "AclException: no")),
        ];
        for (code, remark, expected) in table {
            assert_eq!(judge(&answer(code, remark)), expected, "{code} {remark}");
        }
    }

    #[test]
    fn a_batch_that_is_refused_blames_no_message() {
        for (code, remark) in [(1, ""), (3, ""), (13, "too long"), (16, ""), (17, ""), (215, "")] {
            assert_eq!(judge_batch(&answer(code, remark)), Judgement::Apart, "{code} {remark}");
        }
        for (code, remark) in
            [(0, ""), (10, ""), (2, ""), (14, ""), (1, "request queueId[9] is illegal")]
        {
            let outcome = answer(code, remark);
            assert_eq!(judge_batch(&outcome), judge(&outcome), "{code} {remark}");
            assert_eq!(judge_batch_of_one(&outcome), judge(&outcome), "{code} {remark}");
        }
    }

    #[test]
    fn a_message_that_was_alone_in_its_batch_is_blamed_for_its_topic() {
        for code in [16, 17, 26] {
            assert_eq!(judge_batch_of_one(&answer(code, "no")), slowly(code, "no"));
        }
        for code in [1, 3, 13, 215] {
            assert_eq!(judge_batch_of_one(&answer(code, "no")), Judgement::Apart, "{code}");
        }
    }

    #[test]
    fn code_1_is_read_by_its_words() {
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
            assert_eq!(judge(&answer(1, remark)), lane("busy", true, &words));
        }
        let illegal = "request queueId[9] is illegal, TopicConfig [topicName=T, readQueueNums=4]";
        assert_eq!(judge(&answer(1, illegal)), Judgement::OtherQueue);
        assert_eq!(judge(&answer(13, illegal)), slowly(13, illegal));
        let old = "request queueId[9] is illagal, TopicConfig [topicName=T] Producer: 10.0.0.1:5";
        assert_eq!(judge(&answer(1, old)), Judgement::OtherQueue);
    }

    #[test]
    fn what_a_remark_quotes_says_nothing() {
        for name in ["busy-t", "[OVERLOAD]", "broker unable to service", "[PC_SYNCHRONIZED]"] {
            let shrunk = format!("request queueId[9] is illegal, TopicConfig [topicName={name}]");
            assert_eq!(judge(&answer(1, &shrunk)), Judgement::OtherQueue);
            for remark in [
                format!("The specified topic[{name}] contains illegal characters"),
                format!("topic[{name}] not exist"),
                format!(
                    "org.apache.rocketmq.acl.common.AclException: {name} queueId[1] is illegal"
                ),
            ] {
                assert_eq!(judge(&answer(1, &remark)), slowly(1, &remark));
                assert!(!leaves_open(&answer(1, &remark)), "{remark}");
            }
        }
    }

    #[test]
    fn a_broker_may_have_what_it_does_not_confirm() {
        let busy = "[PC_SYNCHRONIZED]broker busy, start flow control for a while";
        for (code, remark, open) in [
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
            assert_eq!(leaves_open(&answer(code, remark)), open, "{code} {remark}");
        }
    }

    #[test]
    fn no_answer_is_never_the_messages_fault() {
        let address = || "10.0.0.1:10911".to_owned();
        let connect = UpstreamError::Connect { address: address(), why: "refused".to_owned() };
        let closed = UpstreamError::Closed { address: address(), why: "reset".to_owned() };
        let timeout = UpstreamError::Timeout { address: address(), after: Duration::from_secs(3) };
        for (err, why) in [(connect, "connect"), (closed, "closed"), (timeout, "timeout")] {
            let words = err.to_string();
            let outcome = Err(err);
            assert_eq!(judge(&outcome), lane(why, false, &words));
            assert_eq!(leaves_open(&outcome), why != "connect");
        }
    }
}
