//! Checks that the name servers and brokers respond, and accept the proxy.

use std::collections::BTreeMap;

use anyhow::Context;

use super::{CheckReport, Checker, RESPONSE_TIMEOUT, ask, connect, retries};
use crate::clock::{Clock, SystemClock};
use crate::config::address_server::AddressServerUrl;
use crate::config::adoption::Mode;
use crate::config::{Settings, format_levels};
use crate::remoting::code::request::{
    GET_BROKER_CLUSTER_INFO, GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO,
};
use crate::remoting::route::{BrokerId, broker_addresses};
use crate::setup::check_clock;
use crate::upstream::UpstreamError;
use crate::upstream::address_server::{self, OwnAddress};
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::settings::broker_config::{
    self, BrokerAclMode, BrokerConfig, DelayLevels, UNCHECKED_SENDER,
};
use crate::util::text::plural;

const NO_MASTER: &str = "0 brokers; no master has registered with it, so no message can be sent: \
    start the masters, and check their namesrvAddr";
const PROXY_AS_NAME_SERVER: &str = "it is a timer proxy, so all traffic and every delivery would \
    depend on that proxy; set --namesrv to the real name servers";

#[derive(Default)]
pub(super) struct ClusterView {
    pub(super) name_servers: Vec<String>,
    pub(super) brokers: BTreeMap<BrokerId, String>,
    /// The signed connections to the masters, by address.
    connections: BTreeMap<String, Client>,
}

impl ClusterView {
    /// The address of each master, by broker name.
    pub(super) fn masters(&self) -> BTreeMap<String, String> {
        let masters = self.brokers.iter().filter(|(broker, _)| broker.id == 0);
        masters.map(|(broker, address)| (broker.name.clone(), address.clone())).collect()
    }

    /// The connection on which the master's settings were checked, or a new one if it is not open.
    pub(super) async fn connection(
        &self,
        address: &str,
        signed: &ConnectOptions,
    ) -> Result<Client, UpstreamError> {
        match self.connections.get(address) {
            Some(client) if client.is_open() => Ok(client.clone()),
            _ => connect(address, signed).await,
        }
    }
}

pub(super) async fn check_cluster(checker: &Checker<'_>) -> ClusterView {
    let Checker { report, settings, signed, unsigned } = checker;
    let mut view = ClusterView::default();
    for address in name_servers(report, settings).await {
        let subject = format!("name server {address}");
        match brokers(&address, unsigned).await {
            Ok(brokers) => {
                match brokers.keys().filter(|broker| broker.id == 0).count() {
                    0 => report.warn(&subject, NO_MASTER),
                    masters => report.pass(&subject, plural(masters, "broker")),
                }
                view.brokers.extend(brokers);
                let server = checker.name_servers(std::slice::from_ref(&address));
                if server.is_proxy().await.unwrap_or(false) {
                    report.warn(&subject, PROXY_AS_NAME_SERVER);
                }
            }
            Err(err) => report.fail(&subject, describe_failure(&err, unsigned)),
        }
        view.name_servers.push(address);
    }
    for (name, address) in &view.masters() {
        check_broker(checker, name, address).await;
        if signed.account.is_some() {
            check_account(report, name, address, signed).await;
        }
        // `check_broker` has reported connection errors.
        if let Ok(client) = connect(address, signed).await {
            check_settings(checker, name, &client).await;
            view.connections.insert(address.clone(), client);
        }
    }
    view
}

/// The addresses in `--namesrv`, or those that its address server lists.
async fn name_servers(report: &CheckReport, settings: &Settings) -> Vec<String> {
    let Ok(Some(url)) = AddressServerUrl::of(&settings.namesrv) else {
        return settings.namesrv.clone();
    };
    let subject = format!("address server {url}");
    let own = OwnAddress { listen: settings.listen, advertise: settings.advertise.clone() };
    let addresses = report.require(&subject, address_server::fetch(&url, Some(&own)).await);
    addresses.inspect(|it| report.pass(&subject, it.join(";"))).unwrap_or_default()
}

/// Returns the address of each broker registered with a name server.
async fn brokers(
    address: &str,
    options: &ConnectOptions,
) -> anyhow::Result<BTreeMap<BrokerId, String>> {
    let response = ask(&connect(address, options).await?, GET_BROKER_CLUSTER_INFO, &[]).await?;
    broker_addresses(&response.body).context("the server is not a RocketMQ name server")
}

/// Checks that the broker accepts the proxy's account. [`check_broker`] reports connection errors.
async fn check_account(report: &CheckReport, name: &str, address: &str, options: &ConnectOptions) {
    let subject = format!("--access-key at broker {name}");
    let Ok(client) = connect(address, options).await else { return };
    let Ok(response) = ask(&client, GET_BROKER_CONFIG, &[]).await else { return };
    match BrokerConfig::from_response(&response).as_ref().map(BrokerConfig::denial) {
        Some(Some(remark)) => report.fail(&subject, remark),
        None => report.warn(&subject, format!("not verified: {}", response.remark())),
        Some(None) => report.pass(&subject, "accepted"),
    }
}

/// Suggests TLS only if the server accepted the connection.
fn describe_failure(err: &anyhow::Error, options: &ConnectOptions) -> String {
    match err.downcast_ref() {
        Some(UpstreamError::Connect { .. }) => format!("{err:#}"),
        _ => format!("{err:#}{}", options.hint()),
    }
}

async fn check_broker(checker: &Checker<'_>, name: &str, address: &str) {
    let Checker { report, settings, signed, unsigned } = checker;
    let subject = format!("broker {name} at {address}");
    let result = async {
        let client = connect(address, unsigned).await?;
        // With ACL, the clock needs an account. ACL 2.0 can remember that for the whole connection.
        let clock_client =
            if signed.account.is_some() { connect(address, signed).await? } else { client.clone() };
        let response = ask(&clock_client, GET_BROKER_RUNTIME_INFO, &[]).await?;
        // Before the next request, whose duration would count as a difference between the clocks.
        let clock = check_clock(&subject, &response.body, SystemClock::new().wall_ms());
        let request = broker_config::unsigned_request(GET_BROKER_CONFIG);
        let response = client.request(request, RESPONSE_TIMEOUT.get()).await?;
        anyhow::Ok((clock, BrokerConfig::from_response(&response).unwrap_or_default()))
    };
    let (clock, config) = match result.await {
        Ok(responses) => responses,
        Err(err) => return report.fail(&subject, describe_failure(&err, unsigned)),
    };
    if config.acl == BrokerAclMode::WhiteListed && settings.acl.rules.is_none() {
        report.warn(&subject, broker_config::WHITE_LIST_WARNING);
    }
    let checks_senders = settings.acl.probes || settings.acl.rules.is_some();
    let is_enforced = matches!(config.acl, BrokerAclMode::Enforced(_));
    // Only a warning, because the name servers may also list other teams' clusters.
    if is_enforced && !checks_senders && settings.adoption.mode == Mode::Hold {
        report.warn(&subject, format!("delayed sends are rejected: {UNCHECKED_SENDER}"));
    }
    if settings.acl.probes && config.acl == BrokerAclMode::Disabled {
        report.warn(
            "--acl probe",
            format!("has no effect for broker {name}, which has ACL disabled"),
        );
    }
    retries::check_acl(checker, name, &config);
    report.add(&[clock]);
}

async fn check_settings(checker: &Checker<'_>, name: &str, client: &Client) {
    let Checker { report, settings, .. } = checker;
    let Ok(config) = client.broker_config(RESPONSE_TIMEOUT.get()).await else { return };
    let subject = format!("settings of broker {name}");
    let warnings = config.warnings(settings.own_levels());
    for warning in &warnings {
        report.warn(&subject, warning);
    }
    let kind = config.kind;
    match &config.levels {
        _ if !warnings.is_empty() => {}
        DelayLevels::Table(levels) => {
            report.pass(&subject, format!("{kind}, delay levels {}", format_levels(levels)));
        }
        DelayLevels::NotReadYet => report.warn(&subject, "not checked: the broker is busy"),
        DelayLevels::Unavailable => report.warn(
            &subject,
            format!("{kind}; its delay levels and limits cannot be read, so they are not checked"),
        ),
    }
}
