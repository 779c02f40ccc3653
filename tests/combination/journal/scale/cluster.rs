//! Model masters and scripted slaves behind one scripted name server. Every broker has every topic.

use std::collections::BTreeMap;

use test_support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use test_support::route::Routes;
use tokio::runtime::{Builder, Runtime};

use crate::model::{Config, Model};
use crate::wire::{request, response};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    NameServer,
    Master,
    Slave,
}

pub(super) struct StubCluster {
    pub(super) masters: Vec<Model>,
    pub(super) topics: Vec<String>,
    slaves: Vec<ScriptedPeer>,
    name_server: ScriptedPeer,
    routes: Routes,
    _runtime: Runtime,
}

pub(super) fn broker_name(index: usize) -> String {
    format!("broker-{index:02}")
}

impl StubCluster {
    pub(super) fn start(master_count: usize, topic_count: usize) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let config = Config { cluster: "DefaultCluster", queues: 4, ..Config::default() };
        let masters = Vec::from_iter((0..master_count).map(|_| Model::start(config.clone())));
        let start_slave = |index| runtime.block_on(ScriptedPeer::start(slave_script(index)));
        let slaves = Vec::from_iter((0..master_count).map(start_slave));

        let mut replicas = Vec::new();
        for (index, (master, slave)) in masters.iter().zip(&slaves).enumerate() {
            replicas.push((broker_name(index), 0, master.address().to_string()));
            replicas.push((broker_name(index), 1, slave.address()));
        }
        let replicas = replicas.iter().map(|(name, id, at)| (name.as_str(), *id, at.as_str()));
        let routes = Routes::new(&Vec::from_iter(replicas)).with_id_quote("\"");
        let name_server = runtime.block_on(ScriptedPeer::start(name_server_script(&routes)));

        let topics = Vec::from_iter((0..topic_count).map(|index| format!("Orders-{index:04}")));
        let namesrv: &'static str = name_server.address().leak();
        for master in &masters {
            // It then reports a data version, without which each connection costs a cluster query.
            master.configure(|options| options.name_server = Some(namesrv));
            for topic in &topics {
                master.add_topic(topic);
            }
        }
        Self { masters, topics, slaves, name_server, routes, _runtime: runtime }
    }

    pub(super) fn namesrv(&self) -> String {
        self.name_server.address()
    }

    /// Silence costs a proxy more than a closed port, because each request waits for its timeout.
    pub(super) fn freeze_name_server(&self) {
        self.name_server.script(|_| Act::Never);
    }

    pub(super) fn restart_name_server(&self) {
        self.name_server.script(name_server_script(&self.routes));
        self.name_server.close_all();
    }

    /// The requests so far, by receiver and code.
    pub(super) fn request_counts(&self) -> BTreeMap<(Role, i32), usize> {
        let mut counts = BTreeMap::new();
        for (code, count) in self.masters.iter().flat_map(Model::request_counts) {
            *counts.entry((Role::Master, code)).or_default() += count;
        }
        let slaves = self.slaves.iter().map(|slave| (Role::Slave, slave));
        for (server, peer) in slaves.chain([(Role::NameServer, &self.name_server)]) {
            let log = peer.log();
            for received in log.requests.iter().chain(&log.own_requests) {
                *counts.entry((server, received.code())).or_default() += 1;
            }
        }
        counts
    }

    pub(super) fn count(&self, server: Role, codes: &[i32]) -> usize {
        let counts = self.request_counts();
        codes.iter().filter_map(|code| counts.get(&(server, *code))).sum()
    }
}

fn name_server_script(routes: &Routes) -> impl Fn(&ReceivedRequest) -> Act + use<> {
    let (route, cluster) = (Reply::body(routes.route_body()), Reply::body(routes.cluster_body()));
    move |received| match received.code() {
        request::ROUTE => Act::Reply(route.clone()),
        request::CLUSTER_INFO => Act::Reply(cluster.clone()),
        _ => Act::Reply(Reply::code(response::NOT_FOUND)),
    }
}

fn slave_script(index: usize) -> impl Fn(&ReceivedRequest) -> Act {
    let version = format!(r#"{{"counter":0,"timestamp":{index}}}"#);
    let config = Reply::body("brokerRole=SLAVE").with("version", &version);
    move |received| match received.code() {
        request::CONFIG => Act::Reply(config.clone()),
        request::HEARTBEAT => Act::Reply(Reply::code(response::OK)),
        _ => Act::Reply(Reply::code(response::UNSUPPORTED)),
    }
}
