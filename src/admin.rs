//! The admin HTTP server: health checks, metrics, the admin API and the web console.
//!
//! `/` lists all endpoints. The admin API is defined in `routes`; the endpoints in this file only
//! read state that other modules publish. Nothing here is on the hot path.

mod activity;
pub(crate) mod audit_log;
pub(crate) mod auth;
mod compat;
mod console;
mod consumption;
pub(crate) mod gate;
pub(crate) mod handlers;
mod listener;
pub mod readiness;
mod route;
mod routes;
pub mod stats;
pub(crate) mod status;
pub(crate) mod tokens;
pub(crate) mod topic_sampler;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::extract::{FromRef, State as Extract};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use prometheus_client::encoding::text::encode;
use tokio::net::TcpListener;

use self::handlers::AdminServices;
use self::handlers::extract::extent_of;
use self::listener::AdminListener;
use self::readiness::Readiness;
use self::stats::Stats;
use self::status::health::basic_ready;
use crate::api::problem::Problem;
use crate::api::status::Live;
use crate::api::{header, path, release};
use crate::config::Settings;
use crate::metrics::Metrics;
use crate::net::descriptor_budget::DescriptorBudget;
use crate::net::handshake::Handshake;
use crate::peers::{Peers, ScopeSnapshot};
use crate::shutdown::{Stage, Stopping};

/// `/live` fails once the timing wheel has made no progress for this long while a message is due.
pub const WHEEL_STUCK_AFTER: Duration = Duration::from_secs(10);

/// The monitoring endpoints: path, description for the index at `/`, and handler.
fn routes() -> Vec<(&'static str, &'static str, MethodRouter<ServerOptions>)> {
    vec![
        ("/live", "liveness: 200, or 503 if the timing wheel is stuck", get(live)),
        ("/ready", "readiness: 200, or 503 with the unmet conditions", get(ready)),
        ("/metrics", "all metrics in OpenMetrics text format", get(metrics)),
        (path::STATS, "counters, lateness and the effective configuration as JSON", get(stats)),
    ]
}

/// Returns how long the wheel thread has been stuck while a message is due, or zero if it is
/// healthy. Called for every `/live` request, so it must be cheap and must not block.
pub type WheelStuckFor = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The shared state of the monitoring endpoints. Library users construct it with a struct literal,
/// so new fields belong in [`ServerOptions`].
#[derive(Clone)]
pub struct State {
    /// All metric families.
    pub metrics: Metrics,
    /// The readiness conditions.
    pub readiness: Readiness,
    /// The effective configuration. [`ServerOptions::flags`] takes precedence.
    pub config: Arc<Settings>,
    /// The wheel's heartbeat.
    pub wheel_stuck_for: WheelStuckFor,
    /// The shutdown signal. `/ready` fails during shutdown.
    pub stopping: Stopping,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}

/// The options of [`serve`]: a [`State`] plus extensions that do not break library users.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The state of the monitoring endpoints.
    pub state: State,
    /// The effective configuration, by flag.
    pub flags: Vec<(&'static str, String)>,
    /// The admin API and its authorization.
    pub(crate) api: Option<Arc<AdminServices>>,
    pub(crate) handshake: Handshake,
    /// Limits the number of connections.
    pub(crate) descriptors: DescriptorBudget,
}

impl FromRef<ServerOptions> for State {
    fn from_ref(options: &ServerOptions) -> Self {
        options.state.clone()
    }
}

/// Runs the admin server until [`Stage::Cut`], so that a graceful shutdown can be monitored. Does
/// not wait for requests that are still in flight then.
pub async fn serve(
    listener: TcpListener,
    options: impl Into<ServerOptions>,
    mut stopping: Stopping,
) {
    let options: ServerOptions = options.into();
    let journal = options.api.as_ref().and_then(|api| api.status.journal.as_ref());
    let fence = journal.map(|journal| journal.fence().clone()).unwrap_or_default();
    let server = AdminListener::new(options);
    tokio::select! {
        () = server.run(listener, fence) => {}
        () = stopping.reached(Stage::Cut) => {}
    }
}

fn router(options: ServerOptions) -> Router {
    let mut index = "rocketmq-timer-proxy\n\n".to_owned();
    let mut list =
        |path: &str, description: &str| index.push_str(&format!("{path:<24} {description}\n"));
    let mut router = Router::new();
    for (path, description, handler) in routes() {
        list(path, description);
        router = router.route(path, handler);
    }
    let api = options.api.clone();
    let table = api.as_ref().map(|_| routes::table()).unwrap_or_default();
    for methods in table.chunk_by(|a, b| a.path == b.path) {
        list(
            methods[0].path,
            &methods.iter().map(|it| &*it.description).collect::<Vec<_>>().join("; "),
        );
    }
    // Browsers get the console; other clients get the plain-text index.
    let has_console = api.is_some();
    let root = move |headers: HeaderMap| async move {
        let accepts = headers.get(ACCEPT).and_then(|accepts| accepts.to_str().ok());
        match accepts.is_some_and(|accepts| accepts.contains("text/html")) && has_console {
            true => console::page(),
            false => index.into_response(),
        }
    };
    let router = router.route("/", get(root)).with_state(options);
    let router = router.merge(console::router());
    let Some(services) = api else { return router };
    let identify = from_fn_with_state(Arc::clone(&services.peers), identify);
    router.merge(routes::router(services)).layer(identify)
}

/// Adds the headers by which peers recognize this proxy.
async fn identify(Extract(peers): Extract<Arc<Peers>>, request: Request, next: Next) -> Response {
    let scope = peers.scope_snapshot(extent_of(request.uri()));
    // A proxy learns from this response that one of its `--peers` is itself. Skip the handler in
    // that case, because the request has already run locally.
    let caller = request.headers().get(header::PROCESS).and_then(|it| it.to_str().ok());
    let is_own = caller == Some(&peers.process);
    let is_live = request.uri().path() == path::LIVE;
    let brokers = is_live.then(|| [(header::BROKERS, peers.verifier.own_brokers())]);
    let response = if is_own {
        StatusCode::NO_CONTENT.into_response()
    } else if let Some(cause) = caller.and_then(|process| peers.refusal_of(process)) {
        Problem::forbidden(format!("the requesting proxy is refused: {cause}")).into_response()
    } else {
        next.run(request).await
    };
    let scope = scope.as_ref().map(ScopeSnapshot::finish);
    let scope = scope.and_then(|it| Some([(header::JOURNAL, serde_json::to_string(&it).ok()?)]));
    let identity = [(header::PROCESS, peers.process.clone()), (header::STORE, peers.store.clone())];
    let features = [
        (header::RELEASE, release::CURRENT),
        (header::EXACT_HEADERS, "1"),
        (header::CANCEL_ROUNDS, "1"),
    ];
    (identity, brokers, scope, features, response).into_response()
}

async fn live(Extract(state): Extract<State>) -> Response {
    let stuck = (state.wheel_stuck_for)();
    let live = stuck < WHEEL_STUCK_AFTER;
    let body = Live { live, wheel_stuck_ms: stuck.as_millis() as u64 };
    (health_status(live), Json(body)).into_response()
}

async fn ready(Extract(ServerOptions { state, api, .. }): Extract<ServerOptions>) -> Response {
    let body = match api {
        Some(services) => services.status.ready(),
        None => basic_ready(&state.readiness, &state.stopping, &state.metrics),
    };
    (health_status(body.ready), Json(body)).into_response()
}

async fn metrics(Extract(state): Extract<State>) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let mut page = String::new();
    match encode(&mut page, state.metrics.registry()) {
        Ok(()) => ([(CONTENT_TYPE, OPEN_METRICS)], page).into_response(),
        Err(err) => encoding_error(err),
    }
}

async fn stats(Extract(options): Extract<ServerOptions>) -> Response {
    match Stats::with_flags(&options.state.metrics, options.flags) {
        Ok(stats) => Json(stats).into_response(),
        Err(err) => encoding_error(err),
    }
}

fn health_status(is_healthy: bool) -> StatusCode {
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn encoding_error(err: fmt::Error) -> Response {
    tracing::error!(%err, "cannot encode the metrics");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}

#[cfg(test)]
mod tests;
