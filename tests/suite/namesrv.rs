//! Tests of the name server facade, the route cache and the endpoint table.

mod client_failover;
mod election;
mod endpoints;
mod facade;
mod foreign_protocols;
mod logging;
mod outage;
mod port_pairs;
mod unreachable;
mod writes;

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::config::broker_map::BrokerMap;
use rocketmq_timer_proxy::disk::Disk;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::namesrv::endpoints::{EndpointSettings, Endpoints, NewEndpoint};
use rocketmq_timer_proxy::namesrv::facade::{Parts, run};
use rocketmq_timer_proxy::namesrv::routes::{LastRoutes, RouteSettings};
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::shutdown::{Stop, stop};
use rocketmq_timer_proxy::upstream::cluster::{Cluster, ClusterSettings};
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};
use rocketmq_timer_proxy::util::budget::Budget;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::support::TEST_TIMEOUT;
use crate::support::client::RawClient;
use crate::upstream::cluster::start_cluster;

fn broker(name: &str, id: i64) -> BrokerId {
    BrokerId { cluster: "DefaultCluster".to_owned(), name: name.to_owned(), id }
}

/// A loopback address specific to this process, so that fixed port ranges do not collide.
fn own_ip() -> Ipv4Addr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 100 + high % 100, low, 1)
}

fn endpoint_settings(directory: &Path, ports: BrokerPorts) -> EndpointSettings {
    EndpointSettings {
        ip: own_ip().into(),
        advertise: own_ip().to_string(),
        ports,
        map: BrokerMap::default(),
        file: directory.join("endpoints.json"),
        clock: Arc::new(SystemClock::new()),
    }
}

fn start_endpoints(
    settings: EndpointSettings,
    cluster: Cluster,
    created: mpsc::Sender<NewEndpoint>,
) -> Endpoints {
    Endpoints::start(Disk::default(), settings, None, cluster, created).unwrap()
}

/// Timeouts long enough that no test reaches them.
fn long_timeouts() -> NameServerSettings {
    let timeout = 2 * TEST_TIMEOUT;
    NameServerSettings {
        next_after: timeout,
        read_within: timeout,
        connect_within: timeout,
        answer_within: timeout,
    }
}

/// A facade and its dependencies, on a free port.
struct TestFacade {
    address: String,
    endpoints: Endpoints,
    cluster: Cluster,
    created: mpsc::Receiver<NewEndpoint>,
    stop: Stop,
    task: JoinHandle<()>,
    metrics: Metrics,
    budget: Budget,
    _directory: tempfile::TempDir,
}

impl TestFacade {
    async fn start(nameservers: &[String]) -> Self {
        Self::with(nameservers, BrokerPorts::Any, long_timeouts()).await
    }

    async fn with(
        nameservers: &[String],
        ports: BrokerPorts,
        settings: NameServerSettings,
    ) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let metrics = Metrics::new();
        let nameservers =
            NameServers::new(nameservers, settings, metrics.clone(), ConnectOptions::default());
        let cluster = start_cluster(
            nameservers.clone(),
            ClusterSettings {
                // No periodic polling, so tests see only the effects of their own requests.
                every: Duration::from_secs(3600),
                ..ClusterSettings::in_dir(directory.path())
            },
        )
        .await;
        let (sender, created) = mpsc::channel(64);
        let settings = endpoint_settings(directory.path(), ports);
        let endpoints = start_endpoints(settings, cluster.clone(), sender);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (stop, stopping) = stop();
        let budget = Budget::new(8 * 1024 * 1024);
        let routes = RouteSettings::in_dir(directory.path());
        let clock = Arc::new(SystemClock::new());
        let ports = vec![(listener, watch::Sender::default().subscribe())];
        let parts = Parts {
            nameservers,
            cluster: cluster.clone(),
            endpoints: endpoints.clone(),
            routes: LastRoutes::start(Disk::default(), routes, clock.clone(), metrics.clone())
                .unwrap(),
            budget: budget.clone(),
            metrics: metrics.clone(),
            clock,
            stopping,
        };
        Self {
            address,
            endpoints,
            cluster,
            created,
            stop,
            task: tokio::spawn(run(ports, parts, Default::default(), Default::default())),
            metrics,
            budget,
            _directory: directory,
        }
    }

    async fn client(&self) -> RawClient {
        RawClient::connect(&self.address).await
    }

    fn port(&self, broker: &BrokerId) -> u16 {
        self.endpoints.ports()[broker]
    }

    fn endpoint_address(&self, broker: &BrokerId) -> String {
        format!("{}:{}", own_ip(), self.port(broker))
    }
}
