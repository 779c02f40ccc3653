//! What a team sees of the status: its own topics, and the faults that affect all topics. A field
//! or a condition that is not named here stays hidden.

use super::StatusService;
use crate::api::journal::JournalQueue;
use crate::api::status::{Condition, ConditionCode, OverrideKind, Status};
use crate::config::topic_scope::TopicScope;
use crate::store::{Filter, LookupError};

/// The console translates these two by their text.
const ASK_OPERATOR: &str = "Ask the operator of the proxy.";
const ASK_FOR_QUOTA: &str =
    "Stop its producer, cancel messages, or ask the operator of the proxy to raise the quota.";

impl StatusService {
    /// `status` must be derived from the backlogs in `scope`.
    pub(super) async fn team_view(
        &self,
        mut status: Status,
        scope: &TopicScope,
    ) -> Result<Status, LookupError> {
        let own = self.counts()?.into_iter().filter(|it| scope.contains(&it.topic));
        let pending = own.map(|it| it.pending).sum();
        let mut in_doubt = 0;
        if self.timers.in_doubt.load().is_some() {
            let filter = Filter { scope: scope.clone(), ..Filter::default() };
            in_doubt = self.in_doubt(&filter, None, usize::MAX).await?.len() as u64;
        }
        if in_doubt > 0 {
            let condition = ConditionCode::HandoffInDoubt.condition().with_count(in_doubt);
            status.conditions.insert(0, Condition { remedy: ASK_OPERATOR.into(), ..condition });
        }
        status.overrides.retain(|it| {
            it.kind != OverrideKind::Redirect && scope.contains(it.subject.as_bytes())
        });
        for entry in &mut status.overrides {
            entry.needs_operator = entry.kind == OverrideKind::Quota;
        }
        Ok(Status {
            pending,
            in_doubt,
            overdue: status.overdue,
            late: status.late,
            paused: status.paused,
            parked: status.parked,
            oldest_ms: status.oldest_ms,
            at_ms: status.at_ms,
            damaged: status.damaged,
            refuses: status.refuses,
            closed: status.closed,
            missing: status.missing,
            conditions: status.conditions,
            overrides: status.overrides,
            causes: status.causes,
            warnings: status.warnings,
            journals: status.journals.into_iter().map(without_counts).collect(),
            ..Status::default()
        })
    }
}

/// Keeps what the summary needs to say that messages may be missing.
fn without_counts(queue: JournalQueue) -> JournalQueue {
    let JournalQueue { journal, broker, name, role, incomplete, unrecovered, copies, .. } = queue;
    let copies = copies.min(1);
    JournalQueue { journal, broker, name, role, incomplete, unrecovered, copies, ..<_>::default() }
}

/// The condition as a caller with this limited scope sees it.
pub(super) fn visible(condition: Condition, scope: &TopicScope) -> Option<Condition> {
    use ConditionCode as Code;
    if condition.params.topic.as_ref().is_some_and(|it| !scope.contains(it.as_bytes())) {
        return None;
    }
    match condition.code {
        Code::TopicQuota | Code::QuotaExceeded if condition.params.topic.is_some() => {
            Some(Condition { remedy: ASK_FOR_QUOTA.into(), ..condition })
        }
        _ if condition.params.topic.is_some() => Some(condition),
        // These two count only the messages in scope.
        Code::MessagesExpired => Some(condition),
        Code::BrokerFailing => Some(Condition { remedy: ASK_OPERATOR.into(), ..condition }),
        // Their details and counts may be about any topic.
        code if affects_all_topics(code) => {
            let (remedy, detail) = (ASK_OPERATOR.into(), String::new());
            Some(Condition { remedy, detail, count: 0, ..condition })
        }
        _ => None,
    }
}

fn affects_all_topics(code: ConditionCode) -> bool {
    use ConditionCode as Code;
    matches!(
        code,
        Code::Starting
            | Code::Stopping
            | Code::ObserveMode
            | Code::TooManyClients
            | Code::BrokerPorts
            | Code::ClockJumped
            | Code::ClockAhead
            | Code::StoreFailed
            | Code::DiskFull
            | Code::DiskSlow
            | Code::Overloaded
            | Code::MemoryFull
            | Code::KeyIndexFailed
            | Code::OverridesNotWritable
            | Code::Damage
            | Code::SlotsSetAside
            | Code::NoNameServer
            | Code::WrongCluster
            | Code::NoBroker
            | Code::BrokerUnreachable
            | Code::AccountRejected
            | Code::PeerUnreachable
            | Code::PeerSettings
            | Code::JournalStarting
            | Code::JournalUnavailable
            | Code::JournalLoadPaused
            | Code::JournalLoss
            | Code::JournalOrphaned
            | Code::JournalNotRecovered
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ConditionParams;

    #[test]
    fn no_condition_tells_a_team_about_another_topic() {
        let scope = TopicScope::one("Orders");
        for &code in ConditionCode::ALL {
            let about = |topic: Option<&str>| {
                let params = ConditionParams { topic: topic.map(Into::into), ..<_>::default() };
                visible(code.about(params).with_detail("Bills").with_count(7), &scope)
            };
            assert_eq!(about(Some("Bills")), None);
            assert_eq!(about(Some("Orders")).map(|it| it.count), Some(7));
            if !matches!(code, ConditionCode::MessagesExpired | ConditionCode::BrokerFailing) {
                assert!(about(None).is_none_or(|it| it.detail.is_empty() && it.count == 0));
            }
        }
        assert!(visible(ConditionCode::DiskFull.condition(), &scope).is_some());
    }
}
