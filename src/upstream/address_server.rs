//! Gets the name servers from an HTTP address server, and follows its changes.
//!
//! The last valid list stays in use while the server fails. It is saved with its URL, as
//! `{"format":1,"url":"http://…","addresses":["10.0.0.1:9876"]}`.

mod own_address;
mod removed_servers;
mod response;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

pub(crate) use self::own_address::OwnAddress;
use self::removed_servers::RemovedServers;
use super::nameservers::NameServers;
use crate::api::client::{AdminClient, ClientError, Request};
use crate::config::address_server::AddressServerUrl;
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile};
use crate::net::dns;
use crate::util::backoff::Backoff;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), POLL_INTERVAL);
/// The timeout for the whole request, including DNS lookups. Stock clients use the same value.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The addresses that `--namesrv` stands for at the moment.
pub(crate) async fn resolve(namesrv: &[String]) -> anyhow::Result<Vec<String>> {
    let Some(url) = AddressServerUrl::of(namesrv)? else { return Ok(namesrv.to_vec()) };
    fetch(&url, None).await.with_context(|| format!("address server {url}"))
}

/// Requests the list, and leaves out the proxy at `own`.
pub(crate) async fn fetch(
    url: &AddressServerUrl,
    own: Option<&OwnAddress>,
) -> anyhow::Result<Vec<String>> {
    let fetch = async {
        let listed = request_list(url).await?;
        let Some(own) = own else { return Ok(listed) };
        let servers = own.without_proxies(listed).await;
        ensure!(
            !servers.is_empty(),
            "it lists only this proxy and others on the same port; publish the real name servers \
             under another URL, and set --namesrv to that"
        );
        Ok(servers)
    };
    let result = timeout(FETCH_TIMEOUT, fetch).await;
    result.map_err(|_| anyhow!("timed out after {FETCH_TIMEOUT:?}"))?
}

async fn request_list(url: &AddressServerUrl) -> anyhow::Result<Vec<String>> {
    let request = Request::get(&url.target)
        .header("host", Some(&url.authority))
        .max_response_bytes(MAX_RESPONSE_BYTES);
    let address = dns::choose_address(&url.address, dns::REFRESH_WAIT).await;
    let client = AdminClient::new(address.context("cannot connect")?, &url.address, None);
    match client.send(&request, FETCH_TIMEOUT).await {
        Err(ClientError::NoEffect(err)) => Err(err.context("cannot connect")),
        result => response::parse(&result?),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedList {
    url: String,
    addresses: Vec<String>,
}

/// Keeps a [`NameServers`] up to date.
pub(crate) struct AddressServerPoller {
    url: AddressServerUrl,
    own: OwnAddress,
    nameservers: NameServers,
    file: StateFile<SavedList>,
    is_failing: bool,
    /// `None` during the first request: the saved servers may be those of another site.
    removed: Option<RemovedServers>,
}

impl AddressServerPoller {
    /// Makes the first request, and falls back to the saved list. The server comes first, because
    /// the directory may be a copy from a site where the same URL leads to another cluster.
    pub(crate) async fn start(
        url: AddressServerUrl,
        own: OwnAddress,
        nameservers: NameServers,
        disk: &Disk,
        data_dir: &Path,
    ) -> Result<Self, LoadError> {
        let path = data_dir.join("nameservers.json");
        let file = StateFile::<SavedList>::new(disk.clone(), path, Policy::Cache);
        if let Some(saved) = file.load()?.filter(|it| it.url == url.to_string()) {
            nameservers.set_addresses(&saved.addresses);
        }
        let mut poller = Self { url, own, nameservers, file, is_failing: false, removed: None };
        poller.poll().await;
        poller.removed = Some(RemovedServers::default());
        Ok(poller)
    }

    pub(crate) async fn run(mut self) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            if self.is_failing {
                sleep(backoff.next()).await;
            } else {
                backoff.reset();
                sleep(POLL_INTERVAL).await;
            }
            self.poll().await;
        }
    }

    async fn poll(&mut self) {
        match fetch(&self.url, Some(&self.own)).await {
            Ok(addresses) => self.apply(addresses).await,
            Err(err) => self.report(&err),
        }
    }

    async fn apply(&mut self, addresses: Vec<String>) {
        if std::mem::take(&mut self.is_failing) {
            tracing::info!(url = %self.url, "the address server has recovered");
        }
        self.nameservers.set_list_problem(None);
        let mut used = addresses.clone();
        if let Some(removed) = &mut self.removed {
            used.extend(removed.still_needed(&self.nameservers, &addresses).await);
        }
        if self.nameservers.set_addresses(&used) {
            tracing::info!(name_servers = used.join(";"), "the name server list has changed");
        }
        let mut listed = self.nameservers.addresses();
        listed.retain(|address| addresses.contains(address));
        let list = SavedList { url: self.url.to_string(), addresses: listed };
        // Retried after the next poll.
        if let Err(err) = self.file.save(list).await {
            let file = self.file.path().display();
            tracing::error!(%file, %err, "cannot save the name servers");
        }
    }

    fn report(&mut self, err: &anyhow::Error) {
        let consequence = match self.nameservers.addresses().join(";") {
            list if list.is_empty() => "No name server is known until it returns a list".to_owned(),
            list => format!("The last list stays in use: {list}"),
        };
        let problem = format!("address server {}: {err:#}. {consequence}", self.url);
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!("{problem}");
        }
        self.nameservers.set_list_problem(Some(problem));
    }
}
