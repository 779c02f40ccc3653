//! The connections of clients and peers. A request to a frozen or isolated proxy waits in its socket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::requests::{Change, Proxy, SendRequest};
use super::selections::Preview;
use super::{CLIENT_TIMEOUT, NAMES};
use crate::journal::tests::simulation::workload::Application;
use crate::journal::tests::simulation::world::{Defect, MACHINES, Shared, World};
use crate::net::fence::FenceToken;

type Handler = Box<dyn FnOnce(Proxy) -> BoxFuture<'static, ()> + Send>;

struct Request {
    /// `None` for a client.
    from: Option<usize>,
    to: usize,
    handler: Handler,
    /// That of its connection.
    token: Option<FenceToken>,
}

/// The time limits of a change.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    /// For one proxy's part.
    pub(super) step: Duration,
    /// For the response of a peer.
    pub(super) peer: Duration,
    /// For repeating the request across a handover.
    pub(super) deadline: Duration,
    /// It leaves time for the last exchange of a handover.
    pub(super) client: Duration,
}

impl Limits {
    /// Scaled down with the lease, so that a client gives up before a takeover.
    pub(super) const FAULT: Self = Self {
        step: Duration::from_millis(200),
        peer: Duration::from_millis(400),
        deadline: Duration::from_millis(375),
        client: CLIENT_TIMEOUT,
    };

    /// A handover is no faster with a short lease, so a client waits as long as in production.
    pub(super) const PLANNED: Self = Self {
        step: Duration::from_millis(600),
        peer: Duration::from_millis(800),
        deadline: Duration::from_millis(2_200),
        client: Duration::from_secs(3),
    };
}

pub(super) struct NewMessage {
    pub(super) key: String,
    pub(super) broker: &'static str,
    pub(super) delay_ms: i64,
    pub(super) is_named: bool,
}

/// Clones share the requests that are on their way, and the limits.
#[derive(Clone, Default)]
pub(super) struct Sockets {
    requests: Arc<Mutex<Vec<Request>>>,
    limits: Arc<Mutex<Limits>>,
}

impl Sockets {
    pub(super) fn limits(&self) -> Limits {
        *self.limits.lock()
    }

    /// The receiver fails if the connection is refused or closed.
    pub(super) fn call<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        (from, to): (Option<usize>, usize),
        handle: impl FnOnce(Proxy) -> F + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, response) = oneshot::channel();
        let handler: Handler =
            Box::new(|proxy| Box::pin(async { drop(sender.send(handle(proxy).await)) }));
        self.requests.lock().push(Request { from, to, handler, token: None });
        response
    }
}

pub(super) struct Network {
    shared: Arc<Shared>,
    sockets: Sockets,
    /// Until when, and the token of the connections from before. No new one is established.
    isolated: [Option<(Duration, FenceToken)>; MACHINES],
    pub(super) is_leaving: [bool; MACHINES],
}

impl Network {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let (sockets, isolated, is_leaving) = Default::default();
        Self { shared, sockets, isolated, is_leaving }
    }

    pub(super) fn isolate(&mut self, machine: usize, until: Duration, token: FenceToken) {
        self.isolated[machine] = Some((until, token));
    }

    pub(super) fn set_limits(&self, mut limits: Limits) {
        if self.shared.defect == Some(Defect::NoHandoverRetry) {
            limits.deadline = Duration::ZERO;
        }
        *self.sockets.limits.lock() = limits;
    }

    /// Returns the message's index in the ledger, and whether it gets code 0.
    pub(super) fn send(
        &self,
        world: &World,
        machine: usize,
        NewMessage { key, broker, delay_ms, is_named }: NewMessage,
    ) -> (usize, oneshot::Receiver<bool>) {
        let (due_ms, sent_at) = (self.shared.wall_ms() + delay_ms, world.now());
        let broker = world.name_in_routes(machine, broker);
        let mut ledger = self.shared.ledger.lock();
        let index = ledger.add(NAMES[machine], &broker, due_ms);
        ledger.messages[index].key = key;
        let send = SendRequest { index, due_ms, is_named, sent_at };
        (index, self.sockets.call((None, machine), |proxy| proxy.send(send)))
    }

    pub(super) fn reschedule(&self, machine: usize, key: String, delay_ms: i64) {
        drop(self.sockets.call((None, machine), move |proxy| proxy.reschedule(key, delay_ms)));
    }

    pub(super) fn preview(
        &self,
        machine: usize,
        key: String,
    ) -> oneshot::Receiver<Option<Preview>> {
        self.sockets.call((None, machine), |proxy| proxy.preview(key))
    }

    pub(super) fn confirm(&self, machine: usize, preview: Preview) -> oneshot::Receiver<bool> {
        self.sockets.call((None, machine), |proxy| proxy.confirm(preview))
    }

    pub(super) fn change(&self, machine: usize, change: Change) -> oneshot::Receiver<bool> {
        self.sockets.call((None, machine), |proxy| proxy.coordinate(change))
    }

    /// Clients avoid a proxy that is starting or stopping, but cannot tell that one has failed.
    pub(super) fn machines_for_clients(&self, world: &World) -> Vec<usize> {
        let is_used = |machine: &usize| {
            let process = world.machines[*machine].process.as_ref();
            let is_ready = |app: &Application| !app.journal.is_starting();
            !self.is_leaving[*machine]
                && process.is_some_and(|it| !it.is_stopping() && it.enter(is_ready))
        };
        (0..self.shared.names.len()).filter(is_used).collect()
    }

    pub(super) fn deliver(&self, world: &World) {
        let isolation = |machine: usize| {
            self.isolated[machine].as_ref().filter(|(until, _)| world.now() < *until)
        };
        let requests = std::mem::take(&mut *self.sockets.requests.lock());
        for mut request in requests {
            let process = world.machines[request.to].process.as_ref();
            let Some(process) = process.filter(|it| !it.is_stopping()) else { continue };
            let connect = || process.enter(|app| app.journal.fence().token());
            let token = request.token.take().unwrap_or_else(connect);
            if request.from.and_then(isolation).is_some() {
                continue;
            } else if let Some((_, token)) = isolation(request.to) {
                self.sockets
                    .requests
                    .lock()
                    .push(Request { token: Some(token.clone()), ..request });
                continue;
            }
            process.enter(|app| {
                let proxy = Proxy { app: app.clone(), sockets: self.sockets.clone() };
                let work = (request.handler)(proxy);
                match self.shared.defect {
                    Some(Defect::NoFence) => tokio::spawn(work),
                    _ => tokio::spawn(async move { token.guard(work).await.unwrap_or(()) }),
                }
            });
        }
    }
}
