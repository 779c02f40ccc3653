//! Connects and authenticates to a proxy's admin API.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::{Method, StatusCode};

use crate::admin::generated_token::{id_of, readable_tokens};
use crate::admin::tokens::read_client_token;
use crate::api::client::{AdminClient, ClientError, Request, Response, WrongServer};
use crate::api::{header, path};
use crate::config::Invalid;
use crate::net::dns;
use crate::net::tls::UpstreamConnector;

/// Generous, because listing many millions of messages takes seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Connection and output options for a proxy's admin API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AdminOptions {
    /// Its `--admin`, as `HOST:PORT`.
    pub(crate) admin: String,
    pub(crate) token_file: Option<PathBuf>,
    /// From the host's settings. It may be unreadable, because not every request needs a token.
    pub(crate) host_token_file: Option<PathBuf>,
    /// From the host's settings, for its generated token.
    pub(crate) host_data_dir: Option<PathBuf>,
    pub(crate) admin_ca: Option<PathBuf>,
    /// The proxy's own certificate. Without it or a CA, the connection is not encrypted.
    pub(crate) pinned_cert: Option<PathBuf>,
    /// Why the host's settings were not applied, which may explain a failure.
    pub(crate) unused_settings: Option<Invalid>,
    /// Print the response as JSON.
    pub(crate) json: bool,
}

impl AdminOptions {
    pub(crate) async fn send(&self, request: Request) -> anyhow::Result<Response> {
        let mut hint = self.unused_settings.as_ref().map(Invalid::to_string);
        let token = match (&self.token_file, &self.host_token_file) {
            (Some(file), _) => Some(read_client_token(file).context("cannot read --token-file")?),
            (None, Some(file)) => read_client_token(file)
                .inspect_err(|err| hint = Some(format!("cannot take the token from {err:#}")))
                .ok(),
            (None, None) => None,
        };
        let request = request.header(header::CLI, Some("1"));
        let result = match token {
            Some(token) => self.exchange(request.token(Some(&token))).await,
            None => self.exchange_with_generated_token(request).await,
        };
        let is_accepted = result.as_ref().is_ok_and(|it| it.0.status() != StatusCode::UNAUTHORIZED);
        if !is_accepted && let Some(hint) = hint {
            note!("note: {hint}");
        }
        result
    }

    /// A proxy starts to require its token when it finds a broker with ACL. That can happen between
    /// the question and the request, which is then refused without any effect.
    async fn exchange_with_generated_token(&self, request: Request) -> anyhow::Result<Response> {
        let token = self.generated_token().await?;
        let response = self.exchange(request.clone().token(token.as_deref())).await?;
        if token.is_none()
            && response.0.status() == StatusCode::UNAUTHORIZED
            && let Some(token) = self.generated_token().await?
        {
            return self.exchange(request.token(Some(&token))).await;
        }
        Ok(response)
    }

    /// The generated token that the proxy requires, if this user can read it.
    async fn generated_token(&self) -> anyhow::Result<Option<String>> {
        let tokens = readable_tokens(self.host_data_dir.as_deref());
        if tokens.is_empty() || !self.is_on_this_machine() {
            return Ok(None);
        }
        let id = self.exchange(Request::get(path::LIVE)).await?.header(header::TOKEN_ID);
        Ok(id.and_then(|id| tokens.into_iter().find(|it| id_of(it) == id)))
    }

    async fn exchange(&self, request: Request) -> anyhow::Result<Response> {
        let tls = match (&self.admin_ca, &self.pinned_cert) {
            (Some(ca), _) => Some(Arc::new(UpstreamConnector::for_peers(ca.clone())?)),
            (None, Some(cert)) => Some(Arc::new(UpstreamConnector::pinned(cert)?)),
            (None, None) => None,
        };
        let name = connect_name(&self.admin);
        let resolved = dns::resolve(&name, REQUEST_TIMEOUT).await;
        resolved.with_context(|| format!("cannot resolve --admin {name}"))?;
        let response = async {
            let address = dns::choose_address(&name, Duration::ZERO).await?;
            anyhow::Ok(AdminClient::new(address, &name, tls).send(&request, REQUEST_TIMEOUT).await?)
        };
        response.await.map_err(|err| match err.downcast_ref().and_then(ClientError::wrong_server) {
            Some(WrongServer::Outdated { .. }) => err.context(format!("cannot use {}", self.admin)),
            _ if request.method != Method::GET && is_response_lost(&err) => {
                err.context(format!("{}; the request may have taken effect", self.no_response()))
            }
            _ => err.context(self.no_response()),
        })
    }

    pub(super) fn no_response(&self) -> String {
        let is_plain = self.admin_ca.is_none() && self.pinned_cert.is_none();
        let hint = if is_plain { "; if it requires TLS, set --admin-ca" } else { "" };
        format!(
            "no response from {} (check that a proxy is running with this --admin address{hint})",
            self.admin
        )
    }
}

/// Whether the proxy may have got the request for which [`AdminOptions::send`] has failed.
pub(super) fn is_response_lost(err: &anyhow::Error) -> bool {
    matches!(err.downcast_ref::<ClientError>(), Some(ClientError::NoResponse(_)))
}

/// Like [`connect_address`], for `HOST:PORT`.
pub(super) fn connect_name(admin: &str) -> String {
    admin.parse().map_or_else(|_| admin.to_owned(), |it| connect_address(it).to_string())
}

/// A proxy that listens on all addresses is reached on loopback.
pub(crate) fn connect_address(admin: SocketAddr) -> SocketAddr {
    let ip = match admin.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, admin.port())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use axum::http::HeaderMap;
    use axum::routing::get;
    use axum::{Json, Router};

    use super::*;
    use crate::api::release;
    use crate::api::status::Live;

    const TOKEN: &str = "5d1f0c7be2a94683b07c4e19f6a3d82c";

    #[tokio::test]
    async fn a_request_succeeds_if_the_token_becomes_required_just_before_it() {
        static IS_REQUIRED: AtomicBool = AtomicBool::new(false);
        let live = async || {
            let id = IS_REQUIRED.swap(true, Ordering::Relaxed).then(|| id_of(TOKEN));
            let release = [(header::RELEASE, release::CURRENT)];
            (id.map(|id| [(header::TOKEN_ID, id)]), release, Json(Live::default()))
        };
        let status = async |headers: HeaderMap| match headers.get("authorization") {
            Some(value) if *value == format!("Bearer {TOKEN}") => StatusCode::OK,
            _ => StatusCode::UNAUTHORIZED,
        };
        let router = Router::new().route(path::LIVE, get(live)).route(path::STATUS, get(status));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, router).into_future());
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("admin-token"), TOKEN).unwrap();
        let host_data_dir = Some(dir.path().to_owned());
        let options = AdminOptions { admin, host_data_dir, ..AdminOptions::default() };

        let response = options.send(Request::get(path::STATUS)).await.unwrap();

        assert_eq!(response.0.status(), StatusCode::OK);
    }
}
