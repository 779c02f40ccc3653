//! What is needed to recognize an imported message, here or at a peer.

use bytes::Bytes;

use super::import_source::ImportSource;
use crate::api::transfer::CheckedMessage;
use crate::clock::EpochMs;
use crate::store::{MessageKey, Origin, TimerId};
use crate::timers::export_format::ImportedMessage;
use crate::timers::text;

#[derive(Debug, Clone)]
pub(super) struct MessageIdentity {
    pub(super) topic: Bytes,
    pub(super) due_ms: EpochMs,
    /// One entry for each proxy that has held the message, oldest first.
    pub(super) origins: Vec<Origin>,
    /// Whether a former owner has brought it back from a backup, despite an earlier cancel.
    pub(super) is_restored: bool,
    /// It is new, so only an earlier import can have held it.
    pub(super) is_derived: bool,
    /// For a row that brings its own unique key: the hash of that key.
    pub(super) given_key_hash: Option<u64>,
    /// Always false in a peer's check. Peers check only file imports, which ignore this field.
    is_named: bool,
    key_hash: u64,
}

impl MessageIdentity {
    pub(super) fn of(
        ImportedMessage { origins, hold, is_derived, given_key_hash, .. }: &ImportedMessage,
    ) -> Self {
        // Ignore a restore mark after the last origin: this import added it to a backup line.
        let earlier_origins = u8::try_from(origins.len().saturating_sub(1)).unwrap_or(u8::MAX);
        Self {
            topic: hold.lane.topic.clone(),
            due_ms: hold.due_ms,
            origins: origins.clone(),
            is_restored: hold.is_restored() && !hold.is_restored_since(earlier_origins),
            is_derived: *is_derived,
            given_key_hash: *given_key_hash,
            is_named: hold.name().is_some(),
            key_hash: MessageKey::of(TimerId(0), hold).hash,
        }
    }

    /// See [`crate::store::CancelRecord::is_revocable`].
    pub(super) fn outlives_revocable_cancels(&self, source: ImportSource) -> bool {
        self.is_named && !source.is_file()
    }

    /// The keys under which its former owners may have recorded a cancel.
    pub(super) fn keys(&self) -> impl Iterator<Item = MessageKey> {
        self.origins.iter().map(|origin| MessageKey { id: origin.id, hash: self.key_hash })
    }

    pub(super) fn to_request(&self) -> CheckedMessage {
        CheckedMessage {
            topic: text(&self.topic),
            due_ms: self.due_ms,
            key_hash: self.key_hash,
            is_restored: self.is_restored,
            origins: self.origins.iter().map(|origin| origin.mark.clone()).collect(),
            is_derived: self.is_derived,
            given_key_hash: self.given_key_hash,
        }
    }

    /// `None` unless it has origins, and all are valid.
    pub(super) fn from_request(message: &CheckedMessage) -> Option<Self> {
        let origins: Option<Vec<_>> = message.origins.iter().map(|it| Origin::read(it)).collect();
        Some(Self {
            topic: message.topic.clone().into(),
            due_ms: message.due_ms,
            origins: origins.filter(|origins| !origins.is_empty())?,
            is_restored: message.is_restored,
            is_derived: message.is_derived,
            given_key_hash: message.given_key_hash,
            is_named: false,
            key_hash: message.key_hash,
        })
    }
}
