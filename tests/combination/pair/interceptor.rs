//! The hook of the relay in front of an admin port. It can intercept or drop the requests of the
//! other proxy.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::fault::{Exchange, FaultRelay};
use crate::http::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Mode {
    #[default]
    Open,
    /// Drops imports that carry messages.
    DropImports,
    DropAll,
}

pub(super) struct Interceptor(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    mode: Mode,
    /// Set while waiting to intercept an import: the mode to switch to.
    next_mode: Option<Mode>,
    intercepted: Option<Exchange>,
}

impl Interceptor {
    pub(super) fn install(relay: &FaultRelay) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        relay.set_hook(move |exchange| shared.lock().unwrap().handle(exchange));
        Self(state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn mode(&self) -> Mode {
        self.state().mode
    }

    pub(super) fn set_mode(&self, mode: Mode) {
        self.state().mode = mode;
    }

    /// Intercepts the next import that carries messages, and then switches to `mode`.
    pub(super) fn intercept(&self, mode: Mode) {
        self.state().next_mode = Some(mode);
    }

    pub(super) fn has_intercepted(&self) -> bool {
        self.state().intercepted.is_some()
    }

    pub(super) fn stop_intercepting(&self) -> Option<Exchange> {
        let mut state = self.state();
        state.next_mode = None;
        state.intercepted.take()
    }
}

impl State {
    fn handle(&mut self, exchange: Exchange) {
        let is_import = imports_messages(&exchange.request);
        if is_import && let Some(mode) = self.next_mode.take() {
            self.mode = mode;
            self.intercepted = Some(exchange);
            return;
        }
        match self.mode {
            Mode::Open => exchange.pass(),
            Mode::DropImports if !is_import => exchange.pass(),
            Mode::DropImports | Mode::DropAll => drop(exchange),
        }
    }
}

pub(crate) fn imports_messages(request: &Request) -> bool {
    let is_import = request.method == "POST" && request.path.starts_with("/api/v1/import");
    let is_check = request.path.starts_with("/api/v1/import/check");
    is_import && !is_check && !request.body.is_empty()
}
