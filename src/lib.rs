//! Delayed messages with any delivery time for stock RocketMQ 4.x brokers.
//!
//! Clients use the proxy as their name server. Route responses contain the proxy's addresses, so
//! all client traffic passes through it. Delayed sends are held on disk, acknowledged, and
//! delivered to the broker when they are due. All other traffic is relayed unchanged.
//!
//! ```text
//! client ──► namesrv::facade ──► real name server        routes get the proxy's addresses
//! client ──► session::listener ──► session ──► intercept ─┬─ relay ──────────────► real broker
//!                                                         └─ hold ─► store ─► dispatch ─► broker
//! ```
//!
//! This library is internal to the `rocketmq-timer-proxy` program. An item is public only so that
//! the tests and benchmarks can use it, and any release may change it.
//!
//! # Modules
//!
//! The message path:
//!
//! - [`namesrv`]: the name server port, route rewriting and broker endpoints.
//! - [`session`]: relays client connections; handles recalls, queries and commits locally.
//! - [`intercept`]: decides whether to relay, hold or reject a send, and builds its record.
//! - `overload`: the request gate, which bounds the work in progress and is fair between topics.
//! - `admission`: scope, authorization and broker limits, for every request that is not relayed.
//! - [`store`]: the timerlog, timing wheel, slot files, key index and history; no protocol code.
//! - [`dispatch`]: delivers due messages per lane, with retries, failover and overrides.
//! - [`upstream`]: connections to brokers and name servers, their identity, settings and probes.
//!
//! Administration:
//!
//! - `timers`: lookup, cancel and reschedule.
//! - `coordinator`: how a change reaches the group, and when it is confirmed.
//! - `names`: replace, keep and cancel by name, across peers.
//! - `journal`: copies of held messages on their brokers, leases and takeover.
//! - `transfer`: export, import and evacuation.
//! - `rows`: imports the timers of another system like sends.
//! - `overrides`: the saved state that a group shares: pauses, limits, redirects and the roster.
//! - `peers`: membership, request forwarding and override synchronization between proxies.
//! - `admin`: the HTTP server for health checks, metrics, the console and the admin API.
//! - `setup`: compares the settings with the cluster and the peers, for `check` and the status.
//! - `api`: the admin API's types and client.
//!
//! The program:
//!
//! - [`cli`]: flags and commands.
//! - [`app`]: startup and graceful shutdown.
//! - `bench`: the built-in benchmark.
//!
//! Shared code:
//!
//! - [`remoting`]: the RocketMQ wire protocol, without I/O.
//! - `domain`: the values that many layers share, such as actors, stamps and the runs of a series.
//! - `acl`: signatures, accounts and broker ACL rules.
//! - `net`: accepting connections, TCP and TLS streams, and connection resets.
//! - [`config`], [`clock`], [`disk`], `logging`, [`metrics`], [`shutdown`], `task` and [`util`]:
//!   basic services.

#![warn(clippy::print_stdout, clippy::print_stderr)]

/// Like `println!`, but ignores a closed stdout, so that `check | head` does not fail.
macro_rules! say {
    ($($args:tt)*) => {{
        use std::io::Write;
        drop(writeln!(std::io::stdout(), $($args)*));
    }};
}

/// Like `eprintln!`, but ignores a closed stderr, so that a command can finish its work.
macro_rules! note {
    ($($args:tt)*) => {{
        use std::io::Write;
        drop(writeln!(std::io::stderr(), $($args)*));
    }};
}

mod acl;
mod admin;
mod admission;
mod api;
pub mod app;
mod bench;
pub mod cli;
pub mod clock;
pub mod config;
mod coordinator;
pub mod disk;
pub mod dispatch;
mod domain;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod intercept;
mod journal;
mod logging;
pub mod metrics;
mod names;
pub mod namesrv;
mod net;
mod overload;
mod overrides;
mod peers;
pub mod remoting;
mod rows;
pub mod session;
mod setup;
pub mod shutdown;
pub mod store;
mod task;
mod timers;
mod transfer;
pub mod upstream;
pub mod util;
