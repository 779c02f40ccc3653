//! Delivers due messages through per-queue lanes, retrying until a broker has stored them.
//!
//! ```text
//! store ─ due ─► dispatcher ─ lanes ─ jobs ─► worker (one per broker) ─► broker
//!                    ▲                           │ reads bodies, checks the clock, sends
//! store ◄─ complete ─┴──────── results ──────────┘
//! ```
//!
//! The dispatcher owns all lanes and never waits for I/O. A broker worker waits only for the I/O of
//! its own broker's messages. The store's timer wheel decides which messages are due.

pub(crate) mod admin_handle;
pub(crate) mod attempt_bound;
mod batch_support;
mod batching;
mod body_budget;
mod broker_context;
mod broker_state;
mod broker_table;
mod broker_worker;
pub mod classify;
mod delivery_gates;
pub mod dispatcher;
mod event;
pub mod failover;
mod flow_control;
pub mod forward;
mod isolated_send;
pub mod lane;
mod master_watch;
pub(crate) mod parked_lanes;
pub(crate) mod permit;
mod poison_suspects;
pub(crate) mod recent_runs;
pub(crate) mod renames;
mod send_attempt;
pub(crate) mod send_checks;
mod send_wave;
pub(crate) mod series;
pub mod source;
pub(crate) mod startup_gate;
pub(crate) mod write_queues;
