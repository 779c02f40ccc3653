//! Listening ports that stay free while their process restarts.

use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

/// Above Linux's default ephemeral range, so the kernel assigns them to no other socket.
const FIRST_PORT: u32 = 61_000;
const PORT_COUNT: u32 = 4_500;

/// No other test, in any process, reserves this port until the value is dropped.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    pub(crate) port: u16,
    _lock: UnixDatagram,
}

impl ReservedPort {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Test binaries run at the same time, so each starts somewhere else.
        let start = std::process::id() * 61;
        for _ in 0..PORT_COUNT {
            let index = (start + NEXT.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT;
            if let Some(reserved) = Self::try_new(u16::try_from(FIRST_PORT + index).unwrap()) {
                return reserved;
            }
        }
        panic!("no free port from {FIRST_PORT} on");
    }

    fn try_new(port: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("timer-proxy-test-port-{port}")).unwrap();
        let lock = UnixDatagram::bind_addr(&name).ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        Some(Self { port, _lock: lock })
    }
}
