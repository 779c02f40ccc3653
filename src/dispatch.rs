//! Due records leave: lane by lane, pipelined, retried until a broker has stored them.
//!
//! ```text
//! store ─ due ─► dispatcher ─ lanes ─ jobs ─► courier (one per broker) ─► broker
//!                    ▲                           │ reads bodies, checks the clock, sends
//! store ◄─ complete ─┴──────── reports ──────────┘
//! ```
//!
//! The dispatcher owns every lane and never waits for a disk or a network; a courier waits for
//! those of its own broker alone. Fed by the store's wheel; never decides what is due.

pub(crate) mod admin_handle;
mod batch_support;
mod batching;
mod body_budget;
mod broker_state;
mod broker_worker;
pub mod classify;
pub mod dispatcher;
mod event;
pub mod failover;
mod flow_control;
pub mod forward;
mod isolated_send;
pub mod lane;
mod master_watch;
pub(crate) mod override_store;
pub(crate) mod overrides;
mod poison_suspects;
mod send_attempt;
mod send_round;
pub mod source;
pub(crate) mod startup_gate;
mod unconfirmed_sends;

// The released path.
pub use self::classify as answer;
