//! Limits the records of requests by key for a proxy that stays away. Does no I/O.

use std::collections::HashMap;

use crate::clock::EpochMs;
use crate::store::KEY_REQUEST_RETENTION_MS;

/// For each silent proxy and retention period: 56 MB of cancel records.
const MAX_RECORDS: usize = 1_000_000;

/// By the name of the silent proxy's journal.
#[derive(Default)]
pub(super) struct KeyRequestBudgets(HashMap<String, Budget>);

#[derive(Default)]
pub(super) struct Budget {
    period_end_ms: EpochMs,
    used: usize,
    /// A record of any request until this time is in the journal.
    pub(super) covered_until_ms: EpochMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Needed {
    EachRequest,
    AnyRequest,
    Nothing,
}

impl KeyRequestBudgets {
    pub(super) fn of(&mut self, journal: &str) -> &mut Budget {
        self.0.entry(journal.to_owned()).or_default()
    }
}

impl Budget {
    pub(super) fn take(&mut self, requests: usize, now_ms: EpochMs) -> Needed {
        if now_ms >= self.period_end_ms {
            self.period_end_ms = now_ms.saturating_add(KEY_REQUEST_RETENTION_MS);
            self.used = 0;
        }
        self.used = self.used.saturating_add(requests);
        if self.used <= MAX_RECORDS {
            Needed::EachRequest
        } else if now_ms > self.covered_until_ms {
            Needed::AnyRequest
        } else {
            Needed::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_the_limit_share_a_record() {
        let mut budget = Budget::default();
        assert_eq!(budget.take(MAX_RECORDS, 1_000), Needed::EachRequest);
        assert_eq!(budget.take(1, 2_000), Needed::AnyRequest);
        // That record has not been confirmed.
        assert_eq!(budget.take(1, 2_000), Needed::AnyRequest);
        budget.covered_until_ms = 12_000;
        assert_eq!(budget.take(1, 12_000), Needed::Nothing);
        assert_eq!(budget.take(1, 12_001), Needed::AnyRequest);
        assert_eq!(budget.take(1, 1_000 + KEY_REQUEST_RETENTION_MS), Needed::EachRequest);
    }
}
