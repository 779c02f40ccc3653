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

mod alone;
pub mod answer;
mod attempt;
mod bodies;
mod broker;
pub(crate) mod controls;
mod courier;
pub mod dispatcher;
mod event;
pub mod failover;
mod flow;
pub mod forward;
pub(crate) mod helm;
pub mod lane;
mod master;
pub mod source;
pub(crate) mod startup_gate;
pub(crate) mod steering;
mod storm;
mod suspects;
mod taker;
mod turn;
mod unanswered;
