//! The metrics of named and expiring messages.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use super::Families;
use super::help::MetricInfo;

const EXPIRED_MESSAGES: MetricInfo = (
    "expired_messages",
    "Messages that were later than their expiry allows, and were saved in `expired/` instead of \
     being delivered",
);

const EXPIRED_FILES: MetricInfo =
    ("expired_files", "Files in `expired/` that have been neither sent nor deleted");

const EXPIRED_FAILED_SAVES: MetricInfo = (
    "expired_failed_saves",
    "Failures to save expired messages. They stay pending, and are not delivered",
);

const NAMES_REPLACED: MetricInfo =
    ("names_replaced", "Messages of this proxy that a later message of their name has replaced");

const NAMES_CANCELLED: MetricInfo = (
    "names_cancelled",
    "Messages of this proxy that a send with `SCHEDULE_MODE=cancel` has cancelled",
);

const NAMES_KEPT: MetricInfo = (
    "names_kept",
    "Messages with `SCHEDULE_MODE=keep` that were not stored, because their name was pending",
);

const NAMES_UNCONFIRMED: MetricInfo = (
    "names_unconfirmed",
    "Sends and commits with names after which an older message could still arrive, usually because \
     a peer or a journal did not respond",
);

const NAMES_OPEN_WITHDRAWALS: MetricInfo =
    ("names_open_withdrawals", "Always 0, because the producer repeats an unconfirmed request");

#[derive(Debug, Clone)]
pub(crate) struct NameMetrics {
    pub(crate) replaced: Counter,
    pub(crate) cancelled: Counter,
    pub(crate) kept: Counter,
    pub(crate) unconfirmed: Counter,
}

impl NameMetrics {
    pub(super) fn new(f: &mut Families) -> Self {
        let _always_zero: Gauge = f.add(NAMES_OPEN_WITHDRAWALS);
        Self {
            replaced: f.add(NAMES_REPLACED),
            cancelled: f.add(NAMES_CANCELLED),
            kept: f.add(NAMES_KEPT),
            unconfirmed: f.add(NAMES_UNCONFIRMED),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ExpiryMetrics {
    pub(crate) messages: Counter,
    pub(crate) files: Gauge,
    /// The messages in those files. Only the status shows it.
    pub(crate) unsent_messages: Gauge,
    pub(crate) failed_saves: Counter,
}

impl ExpiryMetrics {
    pub(super) fn new(f: &mut Families) -> Self {
        Self {
            messages: f.add(EXPIRED_MESSAGES),
            files: f.add(EXPIRED_FILES),
            unsent_messages: Gauge::default(),
            failed_saves: f.add(EXPIRED_FAILED_SAVES),
        }
    }
}
