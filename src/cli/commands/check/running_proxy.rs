//! Compares the settings with those of the running proxy.

use std::net::SocketAddr;
use std::sync::Arc;

use super::CheckReport;
use crate::admin::generated_token::readable_tokens;
use crate::admin::tokens::read_client_token;
use crate::api::client::{AdminClient, Request};
use crate::api::path;
use crate::api::status::{Condition, ConditionCode, Status};
use crate::cli::commands::admin::connection::connect_address;
use crate::config::Settings;
use crate::config::broker_map::BrokerMap;
use crate::config::tls::ClientTls;
use crate::net::local_address::is_local;
use crate::net::tls::UpstreamConnector;
use crate::setup::{ProxyStats, REQUEST_TIMEOUT};

/// The process that has locked the data directory.
pub(super) struct RunningProxy {
    /// `None` if it does not respond at `--admin`.
    pub(super) stats: Option<ProxyStats>,
    pub(super) store_id: u64,
    admin: Option<AdminClient>,
    admin_port: u16,
}

impl RunningProxy {
    pub(super) async fn find(report: &CheckReport, settings: &Settings, store_id: u64) -> Self {
        const SUBJECT: &str = "running proxy";
        let admin = admin_client(settings);
        let stats = match &admin {
            Some(admin) => fetch_stats(admin, settings, store_id).await,
            None => None,
        };
        match stats.as_ref().map(|stats| changed_flags(settings, stats)) {
            Some(_) if stats.as_ref().is_some_and(|it| it.config.is_empty()) => report.warn(
                SUBJECT,
                "it rejects the token of these settings, so its own are not compared with them",
            ),
            Some(changed) if changed.is_empty() => report.pass(SUBJECT, "it has these settings"),
            Some(changed) => {
                report.warn(SUBJECT, format!("no effect until a restart: {}", changed.join(", ")))
            }
            None => report.warn(
                SUBJECT,
                "a proxy uses --data-dir, but does not respond at this --admin; restart it to \
                 apply these settings, or give a second proxy its own directory",
            ),
        }
        let admin = if stats.is_some() { admin } else { None };
        Self { stats, store_id, admin, admin_port: settings.admin.port() }
    }

    /// The condition with this code, if the proxy or one of its peers reports it.
    pub(super) async fn condition(
        &self,
        code: ConditionCode,
        token: Option<&str>,
    ) -> Option<Condition> {
        let request = Request::get(path::STATUS).token(token);
        let response = self.admin.as_ref()?.send(&request, REQUEST_TIMEOUT).await.ok()?;
        let status: Status = response.json().ok()?;
        status.conditions.into_iter().find(|it| it.code == code)
    }

    /// Whether the running proxy uses `port`, or `None` if that is unknown.
    pub(super) fn uses_port(&self, port: u16) -> Option<bool> {
        let stats = self.stats.as_ref()?;
        let listen = stats.flag("listen").parse::<SocketAddr>().ok()?.port();
        let is_mapped =
            stats.flag("broker-map").parse().is_ok_and(|map: BrokerMap| map.touches(port));
        let is_external = stats.flag("external-listen").ends_with(&format!(":{port}"));
        let is_used = port == self.admin_port || port == listen || is_external || is_mapped;
        if !is_used && listen == 0 {
            return None;
        }
        Some(is_used)
    }
}

/// The strongest token that a proxy with these settings accepts.
pub(super) fn own_token(settings: &Settings) -> Option<String> {
    match &settings.admin_token_file {
        Some(file) => read_client_token(file).ok(),
        None => readable_tokens(Some(&settings.data_dir)).into_iter().next(),
    }
}

/// Sends the token only to the proxy that has this store.
async fn fetch_stats(
    admin: &AdminClient,
    settings: &Settings,
    store_id: u64,
) -> Option<ProxyStats> {
    let stats = ProxyStats::fetch(admin, None).await.ok()?;
    if stats.store != Some(format!("{store_id:x}")) {
        return None;
    }
    match own_token(settings) {
        Some(token) => ProxyStats::fetch(admin, Some(&token)).await.ok(),
        None => Some(stats),
    }
}

fn admin_client(settings: &Settings) -> Option<AdminClient> {
    let address = Some(connect_address(settings.admin)).filter(|it| is_local(it.ip()))?;
    let tls = match &settings.tls.own {
        Some(identity) if settings.tls.admin == ClientTls::Required => {
            Some(Arc::new(UpstreamConnector::pinned(&identity.cert).ok()?))
        }
        _ => None,
    };
    Some(AdminClient::new(address, &address.to_string(), tls))
}

fn changed_flags(settings: &Settings, stats: &ProxyStats) -> Vec<String> {
    let describe = |(flag, value): (&str, String)| {
        let current = stats.config.get(flag).filter(|current| **current != value)?;
        Some(format!("--{flag} {value:?} (now {current:?})"))
    };
    settings.flags().into_iter().filter_map(describe).collect()
}
