//! Durable storage for held messages: bytes, a due time and an id. Independent of the protocol.
//!
//! ```text
//! hold ─► queues::to_writer ─► writer ─► log (write, sync) ─► acknowledgment
//!                              ├─► queues::to_wheel ─► near ─► due channel ─► dispatch
//!                              └─► queues::to_far ─► far ─► near
//! dispatch ─► complete ─► queues::to_writer ─► COMPLETE record with the next commit
//! ```
//!
//! [`Store`] is the only entry point. Each submodule imports only earlier ones in this order: basic
//! types like `message`, `log`, `near`, `queues`, `far`, `query`, `writer`, `check`, `open`.

mod before_format_4;
mod cancel_record;
mod cancel_reschedule;
mod cancels;
mod check;
mod completion;
mod completion_waiters;
mod context;
mod corruption;
mod counts;
mod data_dir;
mod encoding;
mod error;
mod export_tracker;
mod far;
mod free_space;
mod handle;
mod hidden_cancels;
mod hold_outcome;
mod journaled;
mod key_hash;
mod key_request;
mod level;
mod lock_and_format;
mod log;
mod lookup_hashes;
mod loss;
mod lost_completions;
mod marks;
mod message;
mod message_key;
mod migrated;
mod migration_end;
mod near;
mod open;
mod options;
mod pending_lookup;
mod progress_files;
mod query;
mod queues;
mod reader;
mod recovery;
mod removal;
mod replication;
mod reschedule_watchers;
mod series_index;
mod series_list;
mod set_aside;
mod thread;
mod topic_counts;
mod totals;
mod unfinished;
mod withdrawn;
mod writer;

pub(crate) use self::cancel_record::{CHECK_BACK_WINDOWS_MS, CancelCause, CancelRecord};
pub(crate) use self::cancel_reschedule::{ChangeError, Changed, WithdrawnMessage};
pub(crate) use self::cancels::CancelMatches;
pub(crate) use self::check::inspect::survey_unlocked;
pub use self::check::inspect::{Damaged, Depth, InspectReport, SegmentReport, SlotReport, survey};
pub use self::completion::Completion;
pub(crate) use self::completion_waiters::DeliverySubscription;
pub use self::error::{HoldError, OpenError, ReadError};
pub(crate) use self::export_tracker::{ExportId, Rescheduled};
pub(crate) use self::far::purged::PURGED_RETENTION;
pub(crate) use self::far::tombstones::Tombstone;
pub(crate) use self::handle::RunningExport;
pub use self::handle::{Opening, Store};
pub use self::hold_outcome::{HoldCallback, Outcome};
pub(crate) use self::key_hash::{key_hash, split_keys, unique_key_hash};
pub(crate) use self::key_request::{KeyChange, KeyRequest};
pub use self::level::Level;
pub(crate) use self::lock_and_format::DirectoryState;
pub(crate) use self::lookup_hashes::LookupHashes;
pub(crate) use self::loss::{Loss, LossKind, LossReport};
pub(crate) use self::marks::{
    Mark, NEVER_EXPIRES, Origin, Replacement, Rescheduling, producer_keys,
};
pub use self::message::{Due, Held, Hold, Home, LaneId, LaneKey, Lsn, Pending, Place, TimerId};
pub(crate) use self::message_key::MessageKey;
pub(crate) use self::migrated::Migrated;
pub use self::near::order_gate::{Notice, OrderGate, SpillRequest, Withdrawal, Withdrawn};
pub use self::options::{NEAR_BYTES, Options};
pub(crate) use self::pending_lookup::Candidates;
pub(crate) use self::query::KeyQuery;
pub(crate) use self::query::bulk_lookup::BulkQuery;
pub(crate) use self::query::bulk_lookup::SoleMatch;
pub(crate) use self::query::history::{
    ChangedBy, Completed, EncodedLabels, End, HistoryDetails, HistoryFilter, HistoryGap,
    HistoryTest,
};
pub use self::query::history::{HistoryQuery, HistoryRecord, Identity};
pub(crate) use self::query::open_files::{max_open_slot_files, open_file_limit};
pub use self::query::scan::Filter;
pub(crate) use self::query::scan::search::{RecordTest, Search, SearchPosition, SearchStep};
pub(crate) use self::query::scan::{MessagePage, PageOrder, Scan};
pub use self::query::{Found, LookupError};
pub use self::recovery::Recovery;
pub(crate) use self::replication::{
    CancelFallback, ChangeConfirmation, HistorySearch, PageCheck, Replicated, ReplicatedCallback,
    Replicator, StoredRecord,
};
pub(crate) use self::topic_counts::{DueHistogram, TopicCount, TopicCounter};
pub(crate) use self::totals::BrokerTotals;
#[cfg(any(test, fuzzing))]
pub(crate) use self::{far::fuzz as fuzz_slots, log::fuzz as fuzz_log};

#[cfg(test)]
mod tests;
