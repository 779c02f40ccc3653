//! Starts the model broker as the cluster on which the data directories of releases were recorded.

use std::net::Ipv4Addr;
use std::sync::Arc;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};

use crate::support::model::{Config, Model};

pub(crate) const CLUSTER: &str = "Shop";
pub(crate) const TOPIC: &str = "Orders";
pub(crate) const QUEUE: i32 = 2;
const TOPICS: [&str; 6] = [TOPIC, "Bulk", "Other", "Paused", "Rejected", "Rides"];

pub(crate) fn start() -> Model {
    start_with(false, SystemClock::new())
}

/// The broker stamps its messages with `clock`.
pub(crate) fn start_with(has_acl: bool, clock: impl Clock) -> Model {
    let model = Model::start(Config {
        has_acl,
        cluster: CLUSTER,
        queues: 4,
        // A loopback address of its own keeps other tests off the broker's VIP port.
        broker_ip: Ipv4Addr::new(127, 31, 9, 1),
        clock: Arc::new(move || clock.wall_ms()),
        checks_back: false,
        keeps_requests: true,
        ..Config::default()
    });
    for topic in TOPICS {
        model.add_topic(topic);
    }
    model
}
