//! Messages at any time on stock RocketMQ 4.x brokers.
//!
//! Clients use the proxy as their name server. Route answers carry the proxy's own addresses, so
//! that all their traffic passes through it. Everything is relayed untouched, except sends that ask
//! for a delay: these are held on disk, acknowledged, and sent to the broker when they fall due.
//!
//! ```text
//! client ──► namesrv::facade ──► real name server        routes come back with our addresses
//! client ──► session::listener ──► session ──► intercept ─┬─ relay ──────────────► real broker
//!                                                         └─ hold ─► store ─► dispatch ─► broker
//! ```
//!
//! # Layout, along the way of the data
//!
//! - [`remoting`]: bytes to frames, headers, send requests, properties, routes, and back; no I/O.
//! - [`session`]: one accepted broker connection and its twin to the real broker.
//! - [`intercept`]: the pure decision relay, hold or refuse; a send becomes a held record.
//! - `admission`: scope, authorization and broker limits, for every request that is not relayed.
//! - `requests`: what clients ask of held messages and of transactions, and what is answered.
//! - [`store`]: the timerlog and the wheel; bytes, due times and ids, nothing of the protocol.
//! - [`dispatch`]: due records go out, lane by lane, until a broker has stored them.
//! - [`upstream`]: connections to real brokers and name servers.
//! - [`namesrv`]: route answers with our addresses in place of the brokers'.
//! - `timers`: lookup, cancel and reschedule; `transfer`: export, import and evacuation.
//! - [`admin`]: the HTTP server; `api`: its types and its client; `peers`: the other proxies.
//! - [`offline`]: the commands that read a data directory which no proxy uses; `online`: those that ask a running one;
//!   `sender` and `check`: `send` and `check`.
//! - [`bench`]: the command that measures all of it on the user's own machine.
//! - [`app`]: puts the parts together; [`cli`] and [`config`]: what the user asked for.
//! - [`clock`], [`budget`], [`disk`], `accept`, `background`, `backoff`, `ending`, [`metrics`], [`quiet`], [`shutdown`]:
//!   what all of them share.

#![warn(clippy::print_stdout, clippy::print_stderr)]

/// As `println!`, for whoever may have stopped to listen: `check | head` is no failure.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write;
        drop(writeln!(std::io::stdout(), $($words)*));
    }};
}

/// As `eprintln!`, which would end a command in the middle of its work when its terminal has gone.
macro_rules! note {
    ($($words:tt)*) => {{
        use std::io::Write;
        drop(writeln!(std::io::stderr(), $($words)*));
    }};
}

mod acl;
pub mod admin;
mod admission;
mod api;
pub mod app;
pub mod bench;
pub mod cli;
pub mod clock;
pub mod config;
pub mod disk;
pub mod dispatch;
pub mod intercept;
pub mod metrics;
pub mod namesrv;
mod net;
mod peers;
pub mod remoting;
pub mod session;
pub mod shutdown;
pub mod store;
mod timers;
mod transfer;
pub mod upstream;
mod util;

// The released paths of modules that have moved.
pub use self::cli::commands::inspect as offline;
pub use self::util::{budget, log_limit as quiet};
