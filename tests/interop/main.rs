//! Interoperability tests. A stock name server, broker and clients, and the proxy binary, run as
//! separate processes. The tests do not use the library and assert only what users can observe.
//!
//! Run them with `./tests/run.sh`, which provides the jars and the compiled driver. Most tests share
//! one cluster and one Java process, so they run one at a time, each with its own topics. A test
//! that needs another client version or other flags starts its own Java process. One that has its
//! own cluster runs beside the others.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests and their helpers fail by panicking"
)]
#![allow(clippy::disallowed_methods, reason = "real processes run on the real clock")]

mod cases;
mod frame_recorder;
mod harness;
mod pair;
mod proxy;
mod sockets;

use test_support::{
    browser, child_guard, clock, cluster, command, driver, fault, http, ports, process,
    tls as certificates,
};

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
