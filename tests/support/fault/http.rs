//! The relay in front of an HTTP server. A hook gets each request, and can pass, change, hold,
//! answer or drop it.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::oneshot;

use super::{FaultRelay, Routing};
use crate::TEST_TIMEOUT;
use crate::http::{Headers, Request, Response, read_body, read_headers};

/// A request that awaits its response. Dropping it closes the connection.
pub struct Exchange {
    pub request: Request,
    decision: oneshot::Sender<Decision>,
}

enum Decision {
    Pass(Request),
    Respond(Response),
}

impl Exchange {
    /// Sends the request to the target, and its response to the client. It does not wait.
    pub fn pass(self) {
        drop(self.decision.send(Decision::Pass(self.request)));
    }

    pub fn respond(self, response: Response) {
        drop(self.decision.send(Decision::Respond(response)));
    }
}

/// Holds requests back. Dropping it passes them, and all later ones.
pub struct HeldRequests<'a> {
    relay: &'a FaultRelay,
    arrivals: Receiver<Exchange>,
    awaited: Vec<Exchange>,
}

impl HeldRequests<'_> {
    /// Blocks until another request is held.
    pub fn await_request(&mut self) {
        self.awaited.push(self.arrivals.recv_timeout(TEST_TIMEOUT).expect("a request to hold"));
    }
}

impl Drop for HeldRequests<'_> {
    fn drop(&mut self) {
        self.relay.set_hook(Exchange::pass);
        self.awaited.drain(..).chain(self.arrivals.try_iter()).for_each(Exchange::pass);
    }
}

impl FaultRelay {
    /// Like [`Self::spawn`], for an HTTP server. It passes all requests until a hook is set.
    pub fn spawn_http(target: Option<String>) -> Self {
        let routing = Routing {
            targets: Vec::from_iter(target),
            new_filter: None,
            hook: Some(Box::new(Exchange::pass)),
        };
        Self::spawn_with("127.0.0.1:0", routing)
    }

    /// The hook must neither block nor call the relay.
    pub fn set_hook(&self, hook: impl FnMut(Exchange) + Send + 'static) {
        let previous = self.routing.lock().unwrap().hook.replace(Box::new(hook));
        assert!(previous.is_some(), "a hook needs a relay from `spawn_http`");
    }

    /// Sets a hook that drops the selected requests, and passes the others.
    pub fn drop_requests(&self, is_selected: impl Fn(&Request) -> bool + Send + 'static) {
        self.set_hook(move |exchange| {
            if !is_selected(&exchange.request) {
                exchange.pass();
            }
        });
    }

    /// Sets a hook that holds the selected requests, and passes the others.
    pub fn hold_requests(
        &self,
        is_selected: impl Fn(&Request) -> bool + Send + 'static,
    ) -> HeldRequests<'_> {
        let (sender, arrivals) = channel();
        self.set_hook(move |exchange| {
            if is_selected(&exchange.request) {
                drop(sender.send(exchange));
            } else {
                exchange.pass();
            }
        });
        HeldRequests { relay: self, arrivals, awaited: Vec::new() }
    }

    /// Sends a request to the target, whatever the hook and the fault. It blocks.
    pub fn forward(&self, request: &Request) -> Result<Response> {
        request.blocking_send(&target(&self.routing)?)
    }
}

/// Serves one request. A proxy repeats a request that fails on a reused connection, which would
/// undo a drop.
pub(super) async fn serve(stream: DuplexStream, routing: &Mutex<Routing>) {
    let service = service_fn(|request| handle(request, routing));
    let mut server = Builder::new();
    server.keep_alive(false);
    // An error closes the connection without a response.
    drop(server.serve_connection(TokioIo::new(stream), service).await);
}

async fn handle(
    request: hyper::Request<Incoming>,
    routing: &Mutex<Routing>,
) -> Result<hyper::Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let mut request = Request::new(head.method.as_str(), &head.uri.to_string());
    request.headers = end_to_end(read_headers(&head.headers)?);
    request.body = read_body(body).await?;

    let (decision, decided) = oneshot::channel();
    if let Some(hook) = &mut routing.lock().unwrap().hook {
        hook(Exchange { request, decision });
    }
    let response = match decided.await? {
        Decision::Respond(response) => response,
        Decision::Pass(request) => {
            let target = target(routing)?;
            // In its own task, so that the request arrives even if its client is killed.
            tokio::spawn(async move { request.send(&target).await }).await??
        }
    };

    let mut builder = hyper::Response::builder().status(response.status);
    for (name, value) in end_to_end(response.headers) {
        builder = builder.header(name, value);
    }
    Ok(builder.body(response.body.into())?)
}

fn target(routing: &Mutex<Routing>) -> Result<String> {
    routing.lock().unwrap().next_target().context("the relay has no target")
}

/// Removes the headers that describe one connection or its framing.
fn end_to_end(mut headers: Headers) -> Headers {
    const OWN: [&str; 3] = ["connection", "content-length", "transfer-encoding"];
    headers.retain(|(name, _)| !OWN.contains(&name.as_str()));
    headers
}
