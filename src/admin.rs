//! The admin HTTP server: health checks, metrics, the admin API and the web console.
//!
//! `/` lists all endpoints. The admin API is defined in `routes`; the endpoints in this file only
//! read state that other modules publish. Nothing here is on the hot path.

mod activity;
pub(crate) mod audit_log;
pub(crate) mod auth;
mod client_address;
mod console;
mod consumption;
mod extent;
pub(crate) mod gate;
pub(crate) mod generated_token;
pub(crate) mod handlers;
mod identity;
mod listener;
pub(crate) mod readiness;
mod route;
mod routes;
mod stats;
pub(crate) mod status;
pub(crate) mod tokens;
pub(crate) mod topic_sampler;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use prometheus_client::encoding::text::encode;
use tokio::net::TcpListener;

use self::extent::RouteExtent;
use self::handlers::{AdminServices, Api};
use self::listener::AdminListener;
use self::stats::Stats;
use crate::api::path;
use crate::api::problem::Problem;
use crate::api::status::Live;
use crate::net::descriptor_budget::DescriptorBudget;
use crate::net::handshake::Handshake;
use crate::peers::Extent;
use crate::shutdown::Stage;

/// `/live` fails once the timing wheel has made no progress for this long while a message is due.
const WHEEL_STUCK_AFTER: Duration = Duration::from_secs(10);

/// The monitoring endpoints: path, description for the index at `/`, and handler.
fn routes(
    services: &Arc<AdminServices>,
) -> Vec<(&'static str, &'static str, MethodRouter<Arc<AdminServices>>)> {
    // Peers learn from this response who would respond to a change.
    let live = RouteExtent::new(Extent::Names).apply(get(live), services);
    vec![
        ("/live", "liveness: 200, or 503 if the timing wheel is stuck", live),
        ("/ready", "readiness: 200, or 503 with the unmet conditions", get(ready)),
        ("/metrics", "all metrics in OpenMetrics text format", get(metrics)),
        (path::STATS, "counters and lateness as JSON; with a token, also the flags", get(stats)),
    ]
}

/// The dependencies of [`serve`].
pub(crate) struct ServerOptions {
    /// The admin API and its authorization.
    pub(crate) api: Arc<AdminServices>,
    pub(crate) handshake: Handshake,
    /// Limits the number of connections.
    pub(crate) descriptors: DescriptorBudget,
}

/// Runs the admin server until [`Stage::Cut`], so that a graceful shutdown can be monitored. Does
/// not wait for requests that are still in flight then.
pub(crate) async fn serve(listener: TcpListener, options: ServerOptions) {
    let mut stopping = options.api.status.stopping.clone();
    let journal = options.api.status.journal.as_ref();
    let fence = journal.map(|journal| journal.fence().clone()).unwrap_or_default();
    let server = AdminListener::new(options);
    tokio::select! {
        () = server.run(listener, fence) => {}
        () = stopping.reached(Stage::Cut) => {}
    }
}

fn router(services: Arc<AdminServices>) -> Router {
    let mut index = "rocketmq-timer-proxy\n\n".to_owned();
    let mut list =
        |path: &str, description: &str| index.push_str(&format!("{path:<24} {description}\n"));
    let mut router = Router::new();
    for (path, description, handler) in routes(&services) {
        list(path, description);
        router = router.route(path, handler);
    }
    for methods in routes::table().chunk_by(|a, b| a.path == b.path) {
        list(
            methods[0].path,
            &methods.iter().map(|it| &*it.description).collect::<Vec<_>>().join("; "),
        );
    }
    // Browsers get the console; other clients get the plain-text index.
    let root = move |headers: HeaderMap| async move {
        let accepts = headers.get(ACCEPT).and_then(|accepts| accepts.to_str().ok());
        match accepts.is_some_and(|accepts| accepts.contains("text/html")) {
            true => console::page(),
            false => index.into_response(),
        }
    };
    let router = router.route("/", get(root)).with_state(Arc::clone(&services));
    let router = router.merge(console::router());
    router.merge(routes::router(services))
}

async fn live(State(api): Api) -> Response {
    let lateness_ms =
        api.timers.store.next_due().map_or(0, |due| api.timers.now_ms().saturating_sub(due));
    liveness(Duration::from_millis(lateness_ms.max(0).cast_unsigned()))
}

/// `stuck` is how long the wheel thread has not passed on a message that is due.
fn liveness(stuck: Duration) -> Response {
    let live = stuck < WHEEL_STUCK_AFTER;
    let body = Live { live, wheel_stuck_ms: stuck.as_millis() as u64 };
    (health_status(live), Json(body)).into_response()
}

async fn ready(State(api): Api, headers: HeaderMap) -> Response {
    let access = &api.auth.access;
    let body = api.status.ready(access.shows_settings(&headers), &access.visible_topics(&headers));
    (health_status(body.ready), Json(body)).into_response()
}

async fn metrics(State(api): Api, headers: HeaderMap) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    if api.auth.access.visible_topics(&headers).is_limited() {
        let why = "the token file has a team, and the metrics concern all topics; send a read token \
                   as Authorization: Bearer TOKEN";
        return Problem::new(StatusCode::UNAUTHORIZED, why).into_response();
    }
    let mut page = String::new();
    match encode(&mut page, api.status.metrics.registry()) {
        Ok(()) => ([(CONTENT_TYPE, OPEN_METRICS)], page).into_response(),
        Err(err) => encoding_error(err),
    }
}

async fn stats(State(api): Api, headers: HeaderMap) -> Response {
    if api.auth.access.visible_topics(&headers).is_limited() {
        // Commands and peers recognize a proxy by this.
        return Json(serde_json::json!({ "version": env!("CARGO_PKG_VERSION") })).into_response();
    }
    let settings = api.auth.access.shows_settings(&headers).then_some(&api.status.settings);
    match Stats::read(&api.status.metrics, settings) {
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
