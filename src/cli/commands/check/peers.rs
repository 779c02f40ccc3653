//! Checks that this proxy and its peers can reach each other, and that their settings agree.

use std::net::SocketAddr;

use anyhow::Context;
use hyper::StatusCode;
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::running_proxy::ProxyStats;
use super::{CheckReport, REQUEST_TIMEOUT};
use crate::admin::tokens::Tokens;
use crate::api::access::Access;
use crate::api::client::{AdminClient, Request};
use crate::api::path;
use crate::cli::commands::admin::connection::is_local;
use crate::config::Settings;
use crate::config::tls::ClientTls;
use crate::net::tls::Tls;

pub(super) async fn check_peers(
    report: &CheckReport,
    settings: &Settings,
    tokens: Option<&Tokens>,
    tls: &Tls,
) {
    if settings.peers.is_empty() {
        return;
    }
    let token = tokens.and_then(Tokens::peer_token);
    if tokens.is_some() && token.is_none() {
        report.fail("--admin-token-file", "peers need a token; add a line NAME full TOKEN");
    }
    // `None` for a peer that has not responded.
    let mut names = Vec::new();
    for entry in &settings.peers {
        let addresses = resolve(entry).await.unwrap_or_else(|err| {
            report.warn(&format!("peer {entry}"), format!("cannot resolve the name: {err:#}"));
            names.push(None);
            Vec::new()
        });
        for address in addresses.into_iter().filter(|it| !is_own(settings.config.admin, *it)) {
            let client = AdminClient { address, name: entry.clone(), tls: tls.peers.clone() };
            names.push(check_peer(report, settings, &client, token.as_deref()).await);
        }
    }
    let Some(names) = names.into_iter().collect::<Option<Vec<_>>>() else { return };
    if names.is_empty() {
        report.warn("--peers", "has no effect while it lists only this proxy");
    }
    let journal = &settings.journal;
    for name in journal.standby_for.iter().filter(|it| **it != journal.name && !names.contains(it))
    {
        report.warn("--standby-for", format!("no peer has a journal named {name}"));
    }
}

async fn resolve(entry: &str) -> anyhow::Result<Vec<SocketAddr>> {
    Ok(timeout(REQUEST_TIMEOUT, lookup_host(entry)).await.context("timed out")??.collect())
}

fn is_own(admin: SocketAddr, peer: SocketAddr) -> bool {
    peer == admin
        || (admin.ip().is_unspecified() && peer.port() == admin.port() && is_local(peer.ip()))
}

/// Returns the name of the peer's journal, which is empty if it has none.
async fn check_peer(
    report: &CheckReport,
    settings: &Settings,
    client: &AdminClient,
    token: Option<&str>,
) -> Option<String> {
    let subject = format!("peer {}", client.address);
    let admin = settings.config.admin;
    let ip = client.address.ip();
    if admin.ip().is_loopback() && !ip.is_loopback() && !is_local(ip) {
        report.fail(
            &subject,
            format!(
                "it cannot reach this proxy, because --admin {admin} is a loopback address; use \
                 --group, or set --admin 0.0.0.0:{} and --admin-token-file",
                admin.port()
            ),
        );
        return None;
    }
    // Only a warning, because one proxy has to start first.
    let unreachable = |err: &anyhow::Error| {
        let remedy = "start it, or check its --admin and --admin-tls, and the firewall";
        report.warn(&subject, format!("unreachable ({err:#}); {remedy}"));
    };
    let stats = ProxyStats::fetch(client).await.inspect_err(unreachable).ok()?;
    check_token(report, &subject, client, token).await;
    let name = if stats.flag("journal") == "true" { stats.flag("name") } else { "" };
    let journal = &settings.journal;
    if stats.flag("peers").is_empty() {
        report.warn(&subject, "it has no --peers, so its cancels miss this proxy's messages");
    } else if settings.tls.admin == ClientTls::Required && stats.flag("admin-ca").is_empty() {
        report.fail(&subject, "it needs --admin-ca, because this proxy has --admin-tls required");
    } else if settings.tls.admin == ClientTls::Off && !stats.flag("admin-ca").is_empty() {
        report.fail(&subject, "it has --admin-ca and uses HTTPS, so this proxy needs --admin-tls");
    }
    if journal.is_enabled && name == journal.name {
        report.fail(&subject, format!("it has --name {name} too; each proxy needs its own"));
    }
    Some(name.to_owned())
}

async fn check_token(
    report: &CheckReport,
    subject: &str,
    client: &AdminClient,
    token: Option<&str>,
) {
    const REMEDY: &str = "give all proxies the same --admin-token-file";
    let response =
        match client.send(&Request::get(path::ACCESS).token(token), REQUEST_TIMEOUT).await {
            Ok(response) => response,
            Err(err) => return report.warn(subject, format!("access is not checked: {err}")),
        };
    match response.json::<Access>() {
        Ok(access) if access.read_only => {
            report.fail(subject, format!("this proxy's token is read-only there; {REMEDY}"));
        }
        Ok(access) if !access.topics.is_empty() => {
            report.fail(subject, format!("this proxy's token is an app token there; {REMEDY}"));
        }
        Ok(_) => report.pass(subject, "reachable, and accepts this proxy's requests"),
        Err(problem)
            if matches!(problem.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) =>
        {
            report.fail(subject, format!("it rejects this proxy ({}); {REMEDY}", problem.detail));
        }
        Err(problem) => report.warn(subject, format!("access is not checked: {}", problem.detail)),
    }
}
