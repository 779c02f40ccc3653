//! An HTTP relay in front of an admin port. It keeps its address while the proxy restarts, and can
//! intercept or drop the requests of the other proxy.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::spawn;

use crate::raw_http;
use crate::runner::TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Mode {
    #[default]
    Open,
    /// Drops imports that carry messages.
    DropImports,
    DropAll,
}

pub(crate) struct Relay {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// `None` while the proxy is down, because another process may take its port.
    backend: Option<String>,
    mode: Mode,
    /// Set while waiting to intercept an import: the mode to switch to.
    trap: Option<Mode>,
    intercepted: Option<Exchange>,
    stopped: bool,
}

/// A request that awaits its response. Dropping it closes the connection.
pub(super) struct Exchange {
    pub(super) request: String,
    client: TcpStream,
}

impl Exchange {
    fn read(client: TcpStream) -> Option<Self> {
        let (mut reader, mut request, mut length) = (BufReader::new(&client), String::new(), 0);
        loop {
            let line = reader.by_ref().lines().next()?.ok()?;
            if line.is_empty() {
                break;
            } else if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().ok()?;
            }
            request.extend([&line, "\r\n"]);
        }
        request.push_str("connection: close\r\n\r\n");
        let read = reader.take(length).read_to_string(&mut request).ok()?;
        (read as u64 == length).then_some(Self { request, client })
    }

    fn carries_messages(&self) -> bool {
        let is_check = self.request.starts_with("POST /api/v1/import/check");
        self.request.starts_with("POST /api/v1/import")
            && !is_check
            && !self.request.ends_with("\r\n\r\n")
    }

    pub(super) fn respond(mut self, response: Option<String>) {
        drop(self.client.write_all(response.unwrap_or_default().as_bytes()));
    }
}

impl Relay {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let relay = Self { address, state: Arc::default() };
        let state = Arc::clone(&relay.state);
        spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !state.lock().unwrap().stopped) {
                let state = Arc::clone(&state);
                spawn(move || Exchange::read(client).map(|exchange| serve(&state, exchange)));
            }
        });
        relay
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn attach(&self, backend: &str) {
        self.state().backend = Some(backend.into());
    }

    /// Returns a function that undoes [`Self::attach`] from any thread.
    pub(super) fn detacher(&self) -> impl Fn() + use<> {
        let state = Arc::clone(&self.state);
        move || state.lock().unwrap().backend = None
    }

    pub(super) fn mode(&self) -> Mode {
        self.state().mode
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.state().mode = mode;
    }

    /// Intercepts the next import that carries messages, and then switches to `mode`.
    pub(super) fn intercept(&self, mode: Mode) {
        self.state().trap = Some(mode);
    }

    pub(super) fn has_intercepted(&self) -> bool {
        self.state().intercepted.is_some()
    }

    pub(super) fn stop_intercepting(&self) -> Option<Exchange> {
        let mut state = self.state();
        state.trap = None;
        state.intercepted.take()
    }

    /// Passes a request to the proxy, whatever the mode.
    pub(super) fn forward(&self, request: &str) -> Option<String> {
        forward(&self.state, request)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state().stopped = true;
        // Wakes the accepting thread.
        drop(TcpStream::connect(&self.address));
    }
}

fn serve(shared: &Mutex<State>, exchange: Exchange) {
    let (mut state, is_import) = (shared.lock().unwrap(), exchange.carries_messages());
    if let Some(mode) = state.trap.take_if(|_| is_import) {
        (state.mode, state.intercepted) = (mode, Some(exchange));
    } else if state.mode == Mode::Open || (state.mode == Mode::DropImports && !is_import) {
        drop(state);
        let response = forward(shared, &exchange.request);
        exchange.respond(response);
    }
}

fn forward(state: &Mutex<State>, request: &str) -> Option<String> {
    let backend = state.lock().unwrap().backend.clone()?;
    raw_http::exchange(&backend, request, TIMEOUT)
}
