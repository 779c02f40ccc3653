//! Transfers messages between proxies: export, import, and evacuation as a durable handoff.
//!
//! ```text
//! source                                      target
//! withdraw a page from delivery
//! write the intent ──── import, sequence ───► write a receipt, hold, sync, complete the receipt
//! complete what the target has ◄── results ──┘
//! clear the intent, put the rest back
//! ```
//!
//! While an intent exists, the source neither delivers nor changes its messages, even after a
//! restart. It retries the import until it has results, and the receipt makes retries idempotent. A
//! message therefore has at most one owner that may deliver it.
//!
//! A migration to stock brokers is a handoff whose messages the caller sends.

mod cancel_records;
mod cancelled;
mod dedup;
mod destination;
mod ended_keys;
mod evacuator;
mod expired;
mod export;
mod export_cursor;
mod handoff_files;
mod identity;
mod import;
mod import_source;
mod in_flight;
mod known_outcome;
mod lines;
mod peer_check;
mod reassigner;
mod restore;
mod saved_files;
mod target;

use std::io;

pub(crate) use self::cancel_records::send_to_any_peer as send_cancels_to_peer;
pub(crate) use self::evacuator::{Evacuator, EvacuatorHandle, SendReport};
pub(crate) use self::expired::ExpiredMessages;
pub(crate) use self::export::export;
pub(crate) use self::export_cursor::ExportCursor;
pub(crate) use self::handoff_files::HandoffFiles;
pub(crate) use self::import::Importer;
pub(crate) use self::import_source::ImportSource;
pub(crate) use self::peer_check::PeerCheck;
pub(crate) use self::reassigner::Reassigner;
pub(crate) use self::restore::{Restorer, explain_old_peers};
pub(crate) use self::saved_files::SavedFiles;
pub(crate) use self::target::EvacuationTarget;
#[cfg(test)]
pub(crate) use self::{in_flight::InFlight, peer_check::check as check_import};
use crate::journal::Unavailable;
use crate::store::{HoldError, LookupError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Store(#[from] HoldError),
    #[error("cannot update handoffs/ in the data directory: {0}")]
    Disk(#[from] io::Error),
    #[error("cannot save the file in the data directory: {0}")]
    FileNotSaved(io::Error),
    #[error("cannot read cancelled/ in the data directory: {0}")]
    BackupUnreadable(io::Error),
    /// The request conflicts with this proxy's state and has had no effect.
    #[error("{0}")]
    Conflict(&'static str),
    /// The request has had no effect.
    #[error("{0}")]
    JournalUnavailable(Unavailable),
    /// A journal allows no change of its messages at the moment.
    #[error("{0}")]
    ChangeRefused(anyhow::Error),
    #[error("undecided: {0}")]
    NotJournaled(Unavailable),
    /// The request has had no effect.
    #[error(
        "a peer may hold these messages, or have cancelled them: {0}. Retry when it responds. If it is \
         gone for good, repeat with --ignore-peers"
    )]
    PeersUnchecked(String),
    /// The request has had no effect.
    #[error(
        "cannot tell whether these messages were cancelled before a handoff: {0}. Repair that and \
         retry, or repeat with --again to hold them anyway"
    )]
    ReceiptsUnchecked(String),
    #[error("the export is incomplete, and has only the messages that could be read: {0}")]
    PartialExport(String),
    #[error(
        "the export cannot continue, because messages may have been rescheduled or redirected \
         without being tracked, for example across a restart; start it again"
    )]
    ExpiredCursor,
    #[error("cannot transfer to {to}, so the messages stay here: {cause}")]
    Rejected { to: String, cause: String },
    #[error("the messages are transferred, but not the cancel records; evacuate again: {0}")]
    CancelsNotCopied(String),
    #[error(
        "{to} has not confirmed a transfer ({cause}). Messages in doubt: {count}. This proxy does \
         not deliver them and keeps retrying; if the target is permanently lost, see handoff \
         --help"
    )]
    InDoubt { to: String, count: usize, cause: String },
}
