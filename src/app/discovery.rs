//! Finds the name servers of `--namesrv`, directly or through an address server, and their brokers.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::task::JoinSet;

use super::credentials::AppCredentials;
use super::data_dir::recovers_empty;
use crate::admin::readiness::{Latch, Readiness};
use crate::config::Settings;
use crate::config::address_server::AddressServerUrl;
use crate::disk::Disk;
use crate::metrics::Metrics;
use crate::store::Store;
use crate::task::JoinSetExt;
use crate::upstream::address_server::{AddressServerPoller, OwnAddress};
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::cluster::{Cluster, ClusterSettings};
use crate::upstream::identity::broker_check::BrokerCheck;
use crate::upstream::nameservers::{NameServerSettings, NameServers};
use crate::upstream::pool::{Pool, PoolSettings};
use crate::util::slowdown;

/// `listen` is the bound address of `--listen`. An address server's poller is added to `tasks`.
pub(super) async fn name_servers(
    settings: &Settings,
    listen: SocketAddr,
    credentials: &AppCredentials,
    metrics: &Metrics,
    disk: &Disk,
    tasks: &mut JoinSet<anyhow::Result<()>>,
) -> anyhow::Result<NameServers> {
    let mut timeouts = NameServerSettings::default();
    timeouts.read_within *= slowdown::factor();
    timeouts.connect_within *= slowdown::factor();
    let options = credentials.namesrv_options();
    let Some(url) = AddressServerUrl::of(&settings.namesrv)? else {
        return Ok(NameServers::new(&settings.namesrv, timeouts, metrics.clone(), options));
    };
    let nameservers = NameServers::new(&[], timeouts, metrics.clone(), options);
    let own = OwnAddress { listen, advertise: settings.advertise.clone() };
    let dir = &settings.data_dir;
    let poller = AddressServerPoller::start(url, own, nameservers.clone(), disk, dir).await?;
    tasks.spawn_long_lived(poller.run().map(Ok));
    Ok(nameservers)
}

/// Starts tracking the name servers' brokers. A directory without a record of its cluster is
/// recovered first, unless it `is_new`.
pub(super) async fn open_brokers(
    settings: &Settings,
    nameservers: NameServers,
    credentials: &AppCredentials,
    metrics: &Metrics,
    store: &Store,
    is_new: bool,
    readiness: &Readiness,
) -> anyhow::Result<Arc<BrokerRegistry>> {
    let binding = ClusterSettings {
        adopt: settings.adopt_store,
        ..ClusterSettings::in_dir(&settings.data_dir)
    };
    let disk = store.disk();
    let is_empty = async { is_new || recovers_empty(store).await };
    let store = store.clone();
    let readiness = readiness.clone();
    let has_pending = Arc::new(move || {
        if !readiness.has(Latch::Recovered) {
            return None;
        }
        Some(store.pending() > 0)
    });
    let (servers, options) = (nameservers.clone(), credentials.broker_options());
    let pool = Pool::new(PoolSettings::brokers(), metrics.clone(), options.clone());
    let cluster = Cluster::start(disk, servers, binding, options, has_pending, is_empty).await?;
    pool.set_check(BrokerCheck { cluster: cluster.clone(), nameservers: nameservers.clone() });
    Ok(Arc::new(BrokerRegistry::new(nameservers, cluster, pool, disk, &settings.data_dir)?))
}
