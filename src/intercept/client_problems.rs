//! Remembers the problems that clients have had recently, for `status` and the log.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;

use crate::api::status::{Condition, ConditionCode, ConditionParams};
use crate::clock::since_boot;

const REPORT_PERIOD: Duration = Duration::from_mins(15);
/// How often the description of a recurring problem is renewed.
const UPDATE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REPORTS_PER_CODE: usize = 50;
const MAX_TOPIC_BYTES: usize = 255;

#[derive(Default)]
pub(crate) struct ClientProblems(Mutex<BTreeMap<ConditionCode, Vec<Report>>>);

struct Report {
    topic: Vec<u8>,
    kind: &'static str,
    /// Since boot.
    at: Duration,
    condition: Condition,
}

impl ClientProblems {
    /// Keeps one report for each code, topic and `kind`, and logs a new one.
    pub(crate) fn report(
        &self,
        code: ConditionCode,
        topic: &[u8],
        kind: &'static str,
        detail: &dyn Display,
    ) {
        let (now, topic) = (since_boot(), &topic[..topic.len().min(MAX_TOPIC_BYTES)]);
        let describe = || {
            let name = Some(topic.escape_ascii().to_string());
            let params = ConditionParams { topic: name, ..ConditionParams::default() };
            let condition = code.about(params).with_detail(detail);
            Report { topic: topic.to_vec(), kind, at: now, condition }
        };
        let mut by_code = self.0.lock();
        let reports = by_code.entry(code).or_default();
        reports.retain(|it| now < it.at + REPORT_PERIOD);
        if let Some(known) = reports.iter_mut().find(|it| it.topic == topic && it.kind == kind) {
            if now >= known.at + UPDATE_INTERVAL {
                *known = describe();
            }
        } else if reports.len() < MAX_REPORTS_PER_CODE {
            let sentence = reports.push_mut(describe()).condition.sentence();
            drop(by_code);
            tracing::warn!("{sentence}");
        }
    }

    /// Each with the time since it last occurred, to within [`UPDATE_INTERVAL`].
    pub(crate) fn conditions(&self) -> Vec<(Condition, Duration)> {
        let (now, by_code) = (since_boot(), self.0.lock());
        let recent = by_code.values().flatten().filter(|it| now < it.at + REPORT_PERIOD);
        recent.map(|it| (it.condition.clone(), now.saturating_sub(it.at))).collect()
    }
}
