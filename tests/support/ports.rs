//! Listening ports that stay free while their process starts or restarts.

use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

/// Above Linux's default ephemeral range, so the kernel assigns them to no other socket.
const FIRST_PORT: u32 = 61_000;
const PORT_COUNT: u32 = 4_500;

/// Consecutive ports. No other test, in any process, reserves them until the value is dropped.
#[derive(Debug)]
pub struct ReservedPorts {
    pub first: u16,
    _locks: Vec<UnixDatagram>,
}

impl ReservedPorts {
    pub fn new(count: u16) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Test binaries run at the same time, so each starts somewhere else.
        let start = std::process::id() * 61;
        for _ in 0..PORT_COUNT {
            let index = (start + NEXT.fetch_add(count.into(), Ordering::Relaxed)) % PORT_COUNT;
            let first = u16::try_from(FIRST_PORT + index).unwrap();
            if let Some(locks) = (first..first + count).map(lock).collect() {
                return Self { first, _locks: locks };
            }
        }
        panic!("no {count} consecutive free ports from {FIRST_PORT} on");
    }

    /// The first port on 127.0.0.1.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.first)
    }
}

fn lock(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("timer-proxy-test-port-{port}")).unwrap();
    let lock = UnixDatagram::bind_addr(&name).ok()?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
    Some(lock)
}
