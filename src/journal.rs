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
//! Start with `queue/state.rs`, which says what a queue can be and what each state allows.

mod broker;
mod context;
mod copies;
mod first_start_check;
mod format;
mod group;
mod host;
mod queue;
mod reports;
mod service;
mod startup;
mod supervisor;
mod worker;

pub(crate) use self::broker::connection::{create_topic_command, topic_of};
pub(crate) use self::broker::facts::{BrokerFacts, lacks_replicas, master_config};
pub(crate) use self::broker::topic_routes::{brokers_with_topic, served_brokers};
pub(crate) use self::context::JournalParts;
pub(crate) use self::first_start_check::ChoiceRequired;
#[cfg(any(test, fuzzing))]
pub(crate) use self::format::fuzz;
pub(crate) use self::queue::Unavailable;
pub(crate) use self::service::Journal;
pub(crate) use self::service::availability::SendRefusal;
pub(crate) use self::service::reassignments::Reassignment;
pub(crate) use self::startup::setup::JournalSetup;

#[cfg(test)]
mod tests;
