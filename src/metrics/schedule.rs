//! The metrics of named, recurring and expiring messages.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use super::metric_table;

metric_table! {
    pub(crate) struct NameMetrics, prefix "names_" {
        /// Messages of this proxy that a later message of their name has replaced.
        pub(crate) replaced: Counter,
        /// Messages of this proxy that a send with `SCHEDULE_MODE=cancel` has cancelled.
        pub(crate) cancelled: Counter,
        /// Messages with `SCHEDULE_MODE=keep` that were not stored, because their name was pending.
        pub(crate) kept: Counter,
        /// Sends and commits with names after which an older message could still arrive, usually
        /// because a peer or a journal did not respond.
        pub(crate) unconfirmed: Counter,
    }
}

metric_table! {
    pub(crate) struct ExpiryMetrics, prefix "expired_" {
        /// Messages that were later than their expiry allows, and were saved in `expired/` instead
        /// of being delivered.
        pub(crate) messages: Counter,
        /// Files in `expired/` that have been neither sent nor deleted.
        pub(crate) files: Gauge,
        /// Failures to save expired messages. They stay pending, and are not delivered.
        pub(crate) failed_saves: Counter,
    }
    other fields {
        /// The messages in those files. Only the status shows it.
        pub(crate) unsent_messages: Gauge = |_| Gauge::default(),
    }
}

metric_table! {
    pub(crate) struct SeriesMetrics, prefix "series_" {
        /// Occurrences of series that a broker has stored.
        pub(crate) delivered: Counter,
        /// Times that a series has skipped ahead, because its occurrence had expired.
        pub(crate) expired: Counter,
    }
}
