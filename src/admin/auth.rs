//! Authentication and authorization of admin API requests.
//!
//! With a token file, every request needs one of its tokens. Without one, it needs the generated
//! token, unless the address is on loopback and the brokers are as open. `Host` and `Origin` are
//! checked then, to keep out web pages in a local browser (DNS rebinding and cross-site request
//! forgery).
//!
//! A proxy forwards an application's token as `TOKEN topics=A,B`, and a team's as `TOKEN team=A,B`.
//! A peer that would search fewer topics, or that does not know the role, rejects that, so the
//! result is incomplete instead of wrong. The suffix can only reduce what a token allows.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::time::{Instant, timeout};

use super::audit_log::{AuditKind, AuditLogger};
use super::client_address::ClientAddress;
use super::gate::{self, AdminGate};
use super::generated_token::GeneratedToken;
use super::tokens::{Permission, Tokens, parse_topics};
use crate::api::access::AuditEntry;
use crate::api::header;
use crate::api::problem::Problem;
use crate::config::topic_scope::TopicScope;
use crate::config::topics::Pattern;
use crate::net::fence::FenceToken;
use crate::peers::claims::with_origin;
use crate::peers::{Extent, SHORT_TIMEOUT};
use crate::util::background::run_compute_heavy;
use crate::util::deadline::Deadline;
use crate::util::slowdown::RequestTimeout;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The principal of every caller if there is no token file.
const LOCAL: &str = "loopback";
const APPLICATION_SUFFIX: &str = " topics=";
const TEAM_SUFFIX: &str = " team=";
/// A body of this size can name thousands of messages.
const LARGE_BODY_BYTES: usize = 64 * 1024;

/// Which tokens a route accepts. Each variant includes those above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Callers {
    Operators,
    /// A team's request must have the parameter `topic`.
    TeamsByTopic,
    Teams,
    Applications,
}

/// Who may call a route, and how its requests are run and logged.
#[derive(Clone, Copy)]
pub(super) struct RoutePolicy {
    pub(super) limits: BodyLimits,
    pub(super) callers: Callers,
    /// For callers other than applications.
    pub(super) audit_kind: AuditKind,
    /// Whether a fence aborts a running request, which could otherwise affect later messages.
    pub(super) is_fenced: bool,
    /// Whether a request waits at the request gate, unless it comes from a peer.
    pub(super) is_gated: bool,
    /// Whether a request may name so many messages that it runs in pages.
    pub(super) is_bulk: bool,
    /// How long the route waits for a peer that is alive.
    pub(super) peer_timeout: RequestTimeout,
    pub(super) has_query: bool,
}

impl RoutePolicy {
    pub(super) const DEFAULT: Self = Self {
        limits: BodyLimits::DEFAULT,
        callers: Callers::Operators,
        audit_kind: AuditKind::Operators,
        is_fenced: false,
        is_gated: false,
        is_bulk: false,
        peer_timeout: SHORT_TIMEOUT,
        has_query: false,
    };

    /// The deadline of a request that arrives now. Only one for an id, key or name has any, because
    /// the others may scan the store.
    pub(super) fn deadline(self, extent: Option<Extent>) -> Deadline {
        if self.is_gated && !self.is_bulk && extent == Some(Extent::Names) {
            Deadline::from_arrival(Instant::now())
        } else {
            Deadline::NONE
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct BodyLimits {
    pub(super) max_bytes: usize,
    /// How much of the body is copied to the audit log. `None`: the request is not logged.
    audited_bytes: Option<usize>,
}

pub(super) const AUDITED_BYTES: usize = 1_000;

impl BodyLimits {
    /// Enough for 100,000 ids or keys.
    pub(super) const DEFAULT: Self =
        Self { max_bytes: 8 << 20, audited_bytes: Some(AUDITED_BYTES) };
    /// The contents of messages are not logged.
    pub(super) const MESSAGES: Self = Self { max_bytes: 100 << 20, audited_bytes: Some(0) };
    /// For peer requests made on behalf of a send. These are not administrative changes.
    pub(super) const SENDS: Self = Self { max_bytes: 16 << 20, audited_bytes: None };
    /// For periodic requests between proxies that change no message or setting.
    pub(super) const HEARTBEAT: Self = Self { max_bytes: 0, audited_bytes: None };
}

/// Decides which requests are allowed.
#[derive(Clone)]
pub(crate) struct AccessPolicy {
    loopback: bool,
    tokens: Option<Arc<Tokens>>,
    generated: Arc<GeneratedToken>,
}

impl AccessPolicy {
    pub(crate) fn new(
        admin: SocketAddr,
        tokens: Option<Arc<Tokens>>,
        generated: Arc<GeneratedToken>,
    ) -> Self {
        Self { loopback: admin.ip().is_loopback(), tokens, generated }
    }

    /// `None` unless callers need the generated token.
    pub(super) fn generated_token_id(&self) -> Option<&str> {
        self.generated.id()
    }

    /// For a route that needs no token: whether the caller may also see the settings.
    pub(super) fn shows_settings(&self, headers: &HeaderMap) -> bool {
        self.check(RoutePolicy::DEFAULT, &Method::GET, headers).is_ok()
    }

    /// For a route that needs no token: the topics that the caller may see. Once there are teams,
    /// leaving the token out must not show more than a team's token does.
    pub(super) fn visible_topics(&self, headers: &HeaderMap) -> TopicScope {
        let Some(tokens) = self.tokens.as_ref().filter(|it| it.has_team()) else {
            return TopicScope::All;
        };
        authenticate(tokens, headers).map_or_else(|_| TopicScope::none(), |(_, it)| it.scope())
    }

    /// Returns the principal's name and permission if the request is allowed.
    fn check(
        &self,
        route: RoutePolicy,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<(Arc<str>, Permission), Problem> {
        match &self.tokens {
            Some(tokens) => {
                let (principal, permission) = authenticate(tokens, headers)?;
                check_permission(&principal, &permission, route, method)?;
                Ok((principal, permission))
            }
            None if self.loopback && self.generated.id().is_none() => {
                check_host_and_origin(headers, method).map(|()| (LOCAL.into(), Permission::Full))
            }
            None if bearer_token(headers).is_some_and(|it| self.generated.matches(it)) => {
                Ok((LOCAL.into(), Permission::Full))
            }
            None => {
                let why = "a token is required: the proxy has no --admin-token-file, so use the one \
                           in the file admin-token of its data directory, with --token-file or as \
                           Authorization: Bearer TOKEN";
                Err(Problem::new(StatusCode::UNAUTHORIZED, why))
            }
        }
    }
}

/// The state of the authorization middleware.
pub(crate) struct AuthState {
    pub(crate) access: AccessPolicy,
    pub(crate) audit: AuditLogger,
    pub(crate) gate: Arc<AdminGate>,
}

/// The authenticated caller: the name of a token, or `loopback`.
#[derive(Debug, Clone, Default)]
pub(super) struct Principal(pub(super) Arc<str>);

/// A request extension: all callers have full access, and their [`Principal`] names no token.
#[derive(Clone, Copy)]
pub(super) struct NoTokenFile;

/// A response extension: the entries to log instead of the request.
#[derive(Clone)]
pub(crate) struct AuditedSteps(pub(super) Vec<(AuditKind, AuditEntry)>);

/// Middleware that authorizes a request and records it in the audit log unless it is read-only.
pub(super) async fn authorize(
    State((auth, route)): State<(Arc<AuthState>, RoutePolicy)>,
    request: Request,
    next: Next,
) -> Response {
    let limits = route.limits;
    let (principal, permission) =
        match auth.access.check(route, request.method(), request.headers()) {
            Ok(granted) => granted,
            Err(problem) => return problem.into_response(),
        };
    let (mut parts, body) = request.into_parts();
    let deadline = route.deadline(parts.extensions.get().copied());
    // The gate's own limit is shorter than the deadline.
    let gate_permit = match auth.gate.enter(route.is_gated, &parts).await {
        Ok(permit) => permit,
        Err(busy) => return gate::rejection(busy),
    };
    parts.extensions.insert(Principal(Arc::clone(&principal)));
    if auth.access.tokens.is_none() {
        parts.extensions.insert(NoTokenFile);
    }
    let is_application = matches!(permission, Permission::Application(_));
    parts.extensions.insert(permission);
    parts.extensions.insert(route);
    parts.extensions.insert(deadline);
    let is_from_proxy = parts.headers.contains_key(header::PROCESS);
    let run_next = move |request| with_origin(is_from_proxy, next.run(request));
    let audited = match limits.audited_bytes {
        Some(bytes) if is_change(&parts.method) => bytes,
        _ => return run_next(Request::from_parts(parts, body)).await,
    };
    let max_bytes = limits.max_bytes;
    let forwarded = parts.headers.contains_key(header::PEER);
    let client = parts.extensions.get().map(|ClientAddress(it)| it.ip().to_canonical().to_string());
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, to_bytes(body, max_bytes)).await else {
        let why = format!(
            "exceeds {max_bytes} bytes, is truncated, or was not received within {BODY_TIMEOUT:?}"
        );
        return Problem::of("the body", why).into_response();
    };
    let target = parts.uri.path_and_query().map_or("/", |it| it.as_str());
    let request = [parts.method.as_str(), " ", target].concat();
    let start = &body[..body.len().min(audited)];
    let audited = encoding_rs::UTF_8.decode(start).0.into_owned();
    // In its own task, because a change that completes after its client disconnects must be logged.
    let run_and_log = tokio::spawn(async move {
        let fence =
            if route.is_fenced { parts.extensions.get::<FenceToken>().cloned() } else { None };
        let is_large = body.len() >= LARGE_BODY_BYTES;
        let run = run_next(Request::from_parts(parts, Body::from(body)));
        let run = async { if is_large { run_compute_heavy(run).await } else { run.await } };
        let response = match fence {
            Some(fence) => fence.guard(run).await,
            None => Some(run.await),
        };
        drop(gate_permit);
        let mut response =
            response.unwrap_or_else(|| StatusCode::SERVICE_UNAVAILABLE.into_response());
        let status = response.status().as_u16();
        // Applications make thousands of requests a second, also with an operator's token.
        if route.audit_kind == AuditKind::Operators && route.callers != Callers::Applications {
            // Fields are escaped, so a request cannot inject log lines.
            let (principal, body) = (&*principal, &audited);
            tracing::info!(principal, client, request, body, status, forwarded, "admin request");
        }
        let whole = AuditEntry { request, body: audited, status, ..AuditEntry::default() };
        let steps = response.extensions_mut().remove().map(|AuditedSteps(steps)| steps);
        for (kind, entry) in steps.unwrap_or_else(|| vec![(route.audit_kind, whole)]) {
            let kind = if is_application { AuditKind::Applications } else { kind };
            let (who, client) = (principal.to_string(), client.clone());
            auth.audit.record(kind, AuditEntry { who, client, forwarded, ..entry });
        }
        response
    });
    run_and_log.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn is_change(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD)
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = header_str(headers, &AUTHORIZATION)?.split_once([' ', '\t'])?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

/// The caller's token in the form that peers get.
pub(super) fn token_for_peers(request: &Parts) -> Option<String> {
    let (token, _) = split_suffix(bearer_token(&request.headers)?);
    let (suffix, topics) = match request.extensions.get() {
        Some(Permission::Application(topics)) => (APPLICATION_SUFFIX, topics),
        Some(Permission::Team(topics)) => (TEAM_SUFFIX, topics),
        Some(Permission::Read | Permission::Full) | None => return Some(token.to_owned()),
    };
    let topics = Vec::from_iter(topics.iter().map(Pattern::as_str)).join(",");
    Some([token, suffix, &topics].concat())
}

/// The token, and its suffix with the topics.
fn split_suffix(given: &str) -> (&str, Option<(&'static str, &str)>) {
    for suffix in [APPLICATION_SUFFIX, TEAM_SUFFIX] {
        if let Some((token, topics)) = given.split_once(suffix) {
            return (token, Some((suffix, topics)));
        }
    }
    (given, None)
}

fn parse_suffix((suffix, topics): (&str, &str)) -> Result<Permission, Problem> {
    let topics = parse_topics(topics).map_err(|why| Problem::of("Authorization", why))?;
    Ok(if suffix == TEAM_SUFFIX {
        Permission::Team(topics)
    } else {
        Permission::Application(topics)
    })
}

fn authenticate(tokens: &Tokens, headers: &HeaderMap) -> Result<(Arc<str>, Permission), Problem> {
    let unauthorized = |why| Problem::new(StatusCode::UNAUTHORIZED, why);
    let (token, suffix) = bearer_token(headers).map(split_suffix).ok_or_else(|| {
        unauthorized("a token is required: send Authorization: Bearer TOKEN, or use --token-file")
    })?;
    let (principal, granted) = tokens.authenticate(token).ok_or_else(|| {
        unauthorized("invalid token: it is not in the proxy's --admin-token-file")
    })?;
    let requested = suffix.map(parse_suffix).transpose()?;
    let is_granted = match &requested {
        Some(requested) => granted.includes(requested),
        None => !granted.scope().is_limited() || !headers.contains_key(header::PEER),
    };
    if !is_granted {
        let why = format!(
            "the token {principal} has fewer permissions here than at the proxy that forwarded \
             the request; give all peers the same --admin-token-file"
        );
        return Err(Problem::forbidden(why));
    }
    Ok((principal, requested.unwrap_or(granted)))
}

fn check_permission(
    principal: &str,
    permission: &Permission,
    route: RoutePolicy,
    method: &Method,
) -> Result<(), Problem> {
    let why = match permission {
        Permission::Read if is_change(method) => {
            "is read-only; changes require a token with \"full\" permission"
        }
        Permission::Team(_) if route.callers == Callers::Operators => {
            "is limited to its topics; this request requires an operator's token"
        }
        Permission::Application(_) if route.callers != Callers::Applications => {
            "can only find, cancel and reschedule messages; this request requires an operator's token"
        }
        _ => return Ok(()),
    };
    Err(Problem::forbidden(format!("the token {principal} {why}")))
}

fn check_host_and_origin(headers: &HeaderMap, method: &Method) -> Result<(), Problem> {
    let host = header_str(headers, &HOST).unwrap_or_default();
    if !is_loopback(host) {
        let why = "Host: must be localhost, 127.0.0.1 or [::1], with any port; for other names, \
                   start the proxy with --admin-token-file";
        return Err(Problem::forbidden(why));
    }
    let is_same_origin = |origin: &str| {
        ["http://", "https://"].iter().any(|scheme| origin.strip_prefix(scheme) == Some(host))
    };
    // Behind a reverse proxy, the console's origin differs from `Host`.
    if is_change(method)
        && !headers.contains_key(header::CONSOLE)
        && headers.contains_key(ORIGIN)
        && !header_str(headers, &ORIGIN).is_some_and(is_same_origin)
    {
        let why = "Origin: cross-origin requests must not change state";
        return Err(Problem::forbidden(why));
    }
    Ok(())
}

fn header_str<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(access: &AccessPolicy, method: &Method, headers: &[(HeaderName, &str)]) -> u16 {
        let headers = headers.iter().map(|(name, value)| (name.clone(), value.parse().unwrap()));
        match access.check(RoutePolicy::DEFAULT, method, &headers.collect()) {
            Ok(_) => 200,
            Err(problem) => problem.status().as_u16(),
        }
    }

    fn policy(admin: &str, tokens: Option<Tokens>) -> AccessPolicy {
        let generated = Arc::new(GeneratedToken::new("unused".as_ref()));
        AccessPolicy::new(admin.parse().unwrap(), tokens.map(Arc::new), generated)
    }

    #[test]
    fn loopback_rejects_foreign_host_and_origin() {
        let access = policy("127.0.0.1:9878", None);
        for host in ["127.0.0.1:9878", "localhost:1234", "LOCALHOST", "[::1]:9878", "127.9.9.9"] {
            assert_eq!(status(&access, &Method::GET, &[(HOST, host)]), 200, "{host}");
            let same_origin = format!("http://{host}");
            assert_eq!(
                status(&access, &Method::DELETE, &[(HOST, host), (ORIGIN, &same_origin)]),
                200
            );
        }
        for host in ["evil.example:9878", "localhost.evil.example", "127.0.0.1.evil.example", ""] {
            assert_eq!(status(&access, &Method::GET, &[(HOST, host)]), 403, "{host}");
        }
        assert_eq!(status(&access, &Method::GET, &[]), 403);
        for origin in ["http://evil.example", "null", "https://localhost", "http://localhost:2"] {
            let headers = [(HOST, "localhost:1"), (ORIGIN, origin)];
            assert_eq!(status(&access, &Method::POST, &headers), 403, "{origin}");
            assert_eq!(
                status(&access, &Method::GET, &headers),
                200,
                "the browser hides the response from a cross-origin page"
            );
        }
        let console = HeaderName::from_static(header::CONSOLE);
        for (host, expected) in [("127.0.0.1:9878", 200), ("rebound.example", 403)] {
            let headers = [(HOST, host), (ORIGIN, "https://ops.example"), (console.clone(), "1")];
            assert_eq!(status(&access, &Method::POST, &headers), expected, "{host}");
        }
    }

    #[test]
    fn non_loopback_access_depends_on_token_permission() {
        let admin = "10.0.0.7:9878";
        assert_eq!(status(&policy(admin, None), &Method::GET, &[(HOST, "localhost")]), 401);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a read 6f1c0a0e5d7b4f0f\nb full 9b2d4e8c7a615f30\n").unwrap();
        let access = policy(admin, Some(Tokens::read(file.path()).unwrap()));
        for (token, reads, changes) in [
            ("Bearer 6f1c0a0e5d7b4f0f", 200, 403),
            ("Bearer 9b2d4e8c7a615f30", 200, 200),
            ("bearer 9b2d4e8c7a615f30", 200, 200),
            ("BEARER  9b2d4e8c7a615f30", 200, 200),
            ("Bearer 6f1c0a0e5d7b4f0f topics=Orders", 403, 403),
            ("Bearer 9b2d4e8c7a615f30 team=Orders", 403, 403),
            ("Bearer 0000000000000000", 401, 401),
            ("Basic 9b2d4e8c7a615f30", 401, 401),
        ] {
            let headers = [(HOST, "10.0.0.7:9878"), (AUTHORIZATION, token)];
            assert_eq!(status(&access, &Method::GET, &headers), reads, "{token}");
            assert_eq!(status(&access, &Method::DELETE, &headers), changes, "{token}");
        }
        assert_eq!(status(&access, &Method::GET, &[]), 401);
    }
}
