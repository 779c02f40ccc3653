//! The journal: a copy of every held message in a topic on its own broker, from which a standby or
//! a proxy with an empty disk recovers it. `docs/design/journal.md` explains the protocol.
//!
//! ```text
//! store ─► outbox ─► worker ─► RTP_JOURNAL_<name> on the master ─► a standby's worker ─► copies
//!   ▲         └─► responses to producers, and the permit to deliver                        │
//!   └────────────────────────────────── after a takeover ◄─────────────────────────────────┘
//! ```
//!
//! Each proxy name has one queue on each broker, and each queue has one owner at a time.

mod availability;
mod broker_facts;
mod changed_copies;
mod commands;
mod conditions;
mod connection;
mod context;
mod copies;
mod coverage;
mod database;
mod directory;
mod encryption;
mod entry;
mod first_start;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod header;
mod host;
mod keys;
mod last_holds;
mod loader;
mod memtable_budget;
mod orphans;
mod outbox;
mod owner_state;
mod queue;
mod queue_ends;
mod readiness;
mod reassignments;
mod record;
mod relevance;
mod roster;
mod running_loads;
mod scope;
mod service;
mod setup;
mod status;
mod store_adapter;
mod superseded;
mod supervisor;
mod tail;
mod threads;
mod topic_routes;
mod unfinished;
mod unreachable_queues;
mod unused_check;
mod view;
mod waiting_cancels;
mod worker;

pub(crate) use self::broker_facts::{BrokerFacts, disk_usage, master_config};
pub(crate) use self::connection::{create_topic_command, topic_of};
pub(crate) use self::context::JournalParts;
pub(crate) use self::queue::Unavailable;
pub(crate) use self::reassignments::Reassignment;
pub(crate) use self::service::Journal;
pub(crate) use self::setup::JournalSetup;

#[cfg(test)]
mod tests;
