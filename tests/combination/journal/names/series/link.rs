//! A link to an admin port that can delay requests, or drop some of them.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{scope, spawn};

use super::await_condition;

pub(super) struct Link {
    pub(super) address: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    reads: AtomicUsize,
    /// Requests wait while this is locked.
    dropped_text: Mutex<Option<&'static str>>,
    /// Only withdrawals wait while this is locked.
    withdrawal_gate: Mutex<()>,
    withdrawals: AtomicUsize,
}

impl Link {
    pub(super) fn to(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let this = Self { address, state: Arc::default() };
        let (target, state) = (target.to_owned(), Arc::clone(&this.state));
        spawn(move || {
            for client in listener.incoming().flatten() {
                let (target, state) = (target.clone(), Arc::clone(&state));
                spawn(move || state.forward(client, &target));
            }
        });
        this
    }

    pub(super) fn drop_requests_with(&self, text: Option<&'static str>) {
        *self.state.dropped_text.lock().unwrap() = text;
    }

    /// Runs `action` while the first withdrawal of `send` is on its way.
    pub(super) fn before_withdrawal(&self, send: impl FnOnce() + Send, action: impl FnOnce()) {
        let count = || self.state.withdrawals.load(Ordering::SeqCst);
        scope(|scope| {
            let (before, _guard) = (count(), self.state.withdrawal_gate.lock().unwrap());
            scope.spawn(send);
            await_condition("a withdrawal", || count() > before);
            action();
        });
    }

    /// Waits for the next request, and passes it on after `action`.
    pub(super) fn before_next_request(&self, action: impl FnOnce()) {
        let reads = self.state.reads.load(Ordering::SeqCst);
        let _guard = self.state.dropped_text.lock().unwrap();
        await_condition("a request", || self.state.reads.load(Ordering::SeqCst) > reads);
        action();
    }
}

impl State {
    fn forward(&self, mut client: TcpStream, target: &str) -> io::Result<()> {
        let mut server = TcpStream::connect(target)?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        spawn(move || {
            drop(io::copy(&mut from, &mut to));
            drop(to.shutdown(Shutdown::Both));
        });
        let mut buffer = vec![0; 65_536];
        while let Ok(count @ 1..) = client.read(&mut buffer) {
            self.reads.fetch_add(1, Ordering::SeqCst);
            let text = *self.dropped_text.lock().unwrap();
            if text.is_some_and(|it| String::from_utf8_lossy(&buffer[..count]).contains(it)) {
                break;
            }
            if String::from_utf8_lossy(&buffer[..count]).contains(r#""withdraw""#) {
                self.withdrawals.fetch_add(1, Ordering::SeqCst);
                drop(self.withdrawal_gate.lock());
            }
            server.write_all(&buffer[..count])?;
        }
        drop(client.shutdown(Shutdown::Both));
        server.shutdown(Shutdown::Both)
    }
}
