//! Serves the web console from assets embedded in the binary. The assets contain no data and need
//! no authentication; the console's API requests are authorized like any others.

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_FRAME_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// The path and contents of each script.
macro_rules! scripts {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/console/", $name, ".js"), include_str!(concat!("console/", $name, ".js")))),*]
    };
}

const PAGE: &str = include_str!("console/index.html");
const STYLE: &str = include_str!("console/style.css");
const SCRIPTS: &[(&str, &str)] = scripts![
    "actors",
    "age",
    "api",
    "audit-log",
    "audit-sentences",
    "chart",
    "cluster",
    "conclusion",
    "conditions",
    "consumption",
    "dialog",
    "dialog-history",
    "dom",
    "expired",
    "focus",
    "format",
    "i18n",
    "main",
    "message-actions",
    "message-detail",
    "message-search",
    "messages",
    "overrides",
    "overview",
    "panel",
    "parked",
    "pointer",
    "progress",
    "proxy-text",
    "route",
    "run-findings",
    "selection",
    "selection-bar",
    "selection-cancel",
    "selection-export",
    "selection-summary",
    "series",
    "series-runs",
    "shell",
    "status",
    "text",
    "text-selection",
    "time-field",
    "time-input",
    "topic-field",
    "topics",
    "undo",
    "zh",
    "zh-conditions",
    "zh-proxy",
];
/// The content security policy: no external resources and no inline scripts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

fn asset_response(content_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_FRAME_OPTIONS, "DENY"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

/// The page at `/`, for browsers.
pub(super) fn page() -> Response {
    asset_response("text/html; charset=utf-8", PAGE)
}

/// The routes of the console's scripts and stylesheet.
pub(super) fn router() -> Router {
    let scripts =
        SCRIPTS.iter().map(|&(path, text)| (path, "text/javascript; charset=utf-8", text));
    let assets = scripts.chain([("/console/style.css", "text/css", STYLE)]);
    assets.fold(Router::new(), |router, (path, content_type, text)| {
        router.route(path, get(move || async move { asset_response(content_type, text) }))
    })
}
