//! Asks a running proxy for its settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::Deserialize;

use super::{CheckReport, REQUEST_TIMEOUT};
use crate::api::client::{AdminClient, Request};
use crate::api::header;
use crate::cli::commands::admin::connection::{connect_address, is_local};
use crate::config::Settings;
use crate::config::broker_map::BrokerMap;
use crate::config::tls::ClientTls;
use crate::net::tls::UpstreamConnector;

/// A part of `/api/v1/stats`, which every release serves without a token.
#[derive(Deserialize)]
pub(super) struct ProxyStats {
    pub(super) pending: u64,
    config: BTreeMap<String, String>,
    #[serde(skip)]
    store: Option<String>,
}

impl ProxyStats {
    pub(super) async fn fetch(client: &AdminClient) -> anyhow::Result<Self> {
        let request = Request::get("/api/v1/stats").max_response_bytes(1 << 20);
        let response = client.send(&request, REQUEST_TIMEOUT).await?;
        Ok(Self { store: response.header(header::STORE), ..response.json()? })
    }

    pub(super) fn flag(&self, name: &str) -> &str {
        self.config.get(name).map_or("", String::as_str)
    }
}

/// The process that has locked the data directory.
pub(super) struct RunningProxy {
    /// `None` if it does not respond at `--admin`.
    pub(super) stats: Option<ProxyStats>,
    admin_port: u16,
}

impl RunningProxy {
    pub(super) async fn find(report: &CheckReport, settings: &Settings, store_id: u64) -> Self {
        const SUBJECT: &str = "running proxy";
        let stats =
            own_stats(settings).await.filter(|it| it.store == Some(format!("{store_id:x}")));
        match stats.as_ref().map(|stats| changed_flags(settings, stats)) {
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
        Self { stats, admin_port: settings.config.admin.port() }
    }

    /// `None` if that is unknown.
    pub(super) fn uses_port(&self, port: u16) -> Option<bool> {
        let stats = self.stats.as_ref()?;
        let listen = stats.flag("listen").parse::<SocketAddr>().ok()?.port();
        let is_mapped =
            stats.flag("broker-map").parse().is_ok_and(|map: BrokerMap| map.touches(port));
        let is_used = port == self.admin_port || port == listen || is_mapped;
        (is_used || listen != 0).then_some(is_used)
    }
}

async fn own_stats(settings: &Settings) -> Option<ProxyStats> {
    let address = Some(connect_address(settings.config.admin)).filter(|it| is_local(it.ip()))?;
    let identity = settings.tls.own.as_ref().filter(|_| settings.tls.admin == ClientTls::Required);
    let tls =
        identity.map(|it| UpstreamConnector::pinned(&it.cert).map(Arc::new)).transpose().ok()?;
    ProxyStats::fetch(&AdminClient { address, name: address.to_string(), tls }).await.ok()
}

fn changed_flags(settings: &Settings, stats: &ProxyStats) -> Vec<String> {
    let describe = |(flag, value): (&str, String)| {
        let current = stats.config.get(flag).filter(|current| **current != value)?;
        Some(format!("--{flag} {value:?} (now {current:?})"))
    };
    settings.flags().into_iter().filter_map(describe).collect()
}
