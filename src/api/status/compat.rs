//! Derives conditions from the status of releases 0.1.0 and 0.2.0 (format 3), which report none.

use super::{CauseKind, Condition, ConditionCode, ConditionParams, Severity, Status};

pub(super) fn conditions_of(status: &Status) -> Vec<Condition> {
    let mut all = Vec::new();
    for cause in &status.causes {
        let code = match cause.kind {
            CauseKind::BrokerFailing | CauseKind::NoLease => ConditionCode::BrokerFailing,
            CauseKind::NotWritable => ConditionCode::TopicNotWritable,
            CauseKind::Rejected if cause.oldest_ms.is_none() => ConditionCode::MessagesParked,
            CauseKind::Rejected => ConditionCode::MessagesRejected,
            CauseKind::Paused => ConditionCode::TopicPaused,
            CauseKind::RateLimited => ConditionCode::RateLimited,
            CauseKind::InDoubt => ConditionCode::HandoffInDoubt,
            CauseKind::Other => ConditionCode::Other,
        };
        let broker = cause.broker.clone();
        let params = ConditionParams { broker, topic: cause.topic.clone(), ..Default::default() };
        all.push(code.about(params).with_detail(&cause.why).with_count(cause.messages));
    }
    for broker in &status.closed {
        all.push(ConditionCode::BrokerUnreachable.about(ConditionParams::of_broker(broker)));
    }
    if status.damaged > 0 {
        all.push(ConditionCode::Damage.condition().with_count(status.damaged));
    }
    let other = |detail: String| ConditionCode::Other.condition().with_detail(detail);
    if let Some(cause) = &status.refuses {
        let refusal = other(format!("new delayed messages are rejected: {cause}"));
        all.push(Condition { severity: Severity::Page, ..refusal });
    }
    all.extend(status.missing.iter().map(|name| match name.as_str() {
        "nameServer" => ConditionCode::NoNameServer.condition(),
        _ => other(format!("not ready: {name}")),
    }));
    all.extend(status.warnings.iter().cloned().map(other));
    all
}
