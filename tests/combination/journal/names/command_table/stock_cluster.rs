//! A scripted 5.x cluster for `migrate`.

use test_support::peer::{Act, GET_BROKER_CONFIG, Reply, ScriptedPeer};
use test_support::probed_timer::{ProbedTimer, TimerBehavior};
use test_support::route::Routes;
use tokio::runtime::{Builder, Runtime};

use crate::journal::TOPIC;
use crate::wire::{request, response, text};

/// Its timers hold messages for up to three days.
const CONFIG: &str = "timerWheelEnable=true\ntimerPrecisionMs=1000\ntimerMaxDelaySec=259200\n\
                      timerRollWindowSlot=172800\nfileReservedTime=72\n";

pub(super) struct StockCluster {
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
    _runtime: Runtime,
}

impl StockCluster {
    pub(super) fn start() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let timer = ProbedTimer::new(TimerBehavior::Works);
        let broker = runtime.block_on(ScriptedPeer::start(move |received| match received.code() {
            GET_BROKER_CONFIG => Act::Reply(Reply::body(CONFIG)),
            _ if ProbedTimer::is_probe(received) => timer.respond(received),
            _ => Act::Reply(Reply::stored(0, 0)),
        }));
        let routes = Routes::single(&broker.address());
        let (route, cluster) = (routes.route_body(), routes.cluster_body());
        let namesrv = runtime.block_on(ScriptedPeer::start(move |received| {
            Act::Reply(match received.code() {
                request::ROUTE if received.ext("topic") == TOPIC => Reply::body(route.clone()),
                request::ROUTE => Reply::code(response::NO_TOPIC),
                request::CLUSTER_INFO => Reply::body(cluster.clone()),
                _ => Reply::code(response::OK),
            })
        }));
        Self { broker, namesrv, _runtime: runtime }
    }

    pub(super) fn namesrv(&self) -> String {
        self.namesrv.address()
    }

    /// The bodies of the messages that it has received.
    pub(super) fn received(&self) -> Vec<String> {
        let mut sends = self.broker.requests();
        sends.retain(|it| request::ALL_SENDS.contains(&it.code()) && !ProbedTimer::is_probe(it));
        sends.iter().flat_map(|it| it.bodies()).map(|body| text(&body)).collect()
    }
}
