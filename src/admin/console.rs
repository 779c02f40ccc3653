//! Serves the web console from assets embedded in the binary. The assets contain no data and need
//! no authentication; the console's API requests are authorized like any others.

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_FRAME_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

const PAGE: &str = include_str!("console/index.html");
/// Path, content type and contents.
const ASSETS: [(&str, &str, &str); 6] = [
    ("/console/style.css", "text/css", include_str!("console/style.css")),
    ("/console/main.js", "text/javascript", include_str!("console/main.js")),
    ("/console/ask.js", "text/javascript", include_str!("console/ask.js")),
    ("/console/words.js", "text/javascript", include_str!("console/words.js")),
    ("/console/messages.js", "text/javascript", include_str!("console/messages.js")),
    ("/console/forecast.js", "text/javascript", include_str!("console/forecast.js")),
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
    ASSETS.into_iter().fold(Router::new(), |router, (path, content_type, text)| {
        router.route(path, get(move || async move { asset_response(content_type, text) }))
    })
}
