//! Asks the name servers which brokers have a journal's topic.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::remoting::code::request::GET_ROUTEINFO_BY_TOPIC;
use crate::remoting::code::response::{SUCCESS, TOPIC_NOT_EXIST};
use crate::remoting::command::Command;
use crate::remoting::route::broker_addresses;
use crate::upstream::client::Request;
use crate::upstream::nameservers::NameServers;

/// What the name servers say about a topic on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicRoute {
    /// A name server lists it, or none responds.
    MayExist,
    /// The broker has registered its topics, and this is not among them.
    Missing,
    /// The broker has registered no topics, as after its master has stopped.
    Unregistered,
}

/// This keeps a broken broker from blocking a journal that it has never had.
///
/// Every master registers a topic with its own name. Being listed is not enough: a slave registers
/// no topics, so a name server that has restarted without the master knows none.
pub(crate) async fn look_up_topic(
    nameservers: &NameServers,
    broker: &str,
    topic: &str,
) -> TopicRoute {
    // Check the registration before and after: a master's topics are added and removed together.
    let before = is_in_routes(nameservers, broker, broker).await;
    let has_topic = is_in_routes(nameservers, broker, topic).await;
    if has_topic.is_empty() || has_topic.values().any(|has_topic| *has_topic) {
        return TopicRoute::MayExist;
    }
    let after = is_in_routes(nameservers, broker, broker).await;
    let has_registration =
        |server| [&before, &after].iter().all(|it| it.get(server) == Some(&true));
    if has_topic.keys().any(has_registration) {
        TopicRoute::Missing
    } else {
        TopicRoute::Unregistered
    }
}

/// The brokers that any name server lists for the topic. `None` if none responds.
pub(crate) async fn brokers_with_topic(
    nameservers: &NameServers,
    topic: &str,
) -> Option<BTreeSet<String>> {
    let routes = routes_of(nameservers, topic).await;
    if routes.is_empty() { None } else { Some(routes.into_values().flatten().collect()) }
}

/// The brokers that share a cluster with one in `with_queue`. `clusters` has each broker's cluster.
pub(crate) fn served_brokers(
    clusters: &BTreeMap<String, String>,
    with_queue: impl IntoIterator<Item = impl AsRef<str>>,
) -> BTreeSet<String> {
    let served: BTreeSet<_> =
        with_queue.into_iter().filter_map(|broker| clusters.get(broker.as_ref())).collect();
    let brokers = clusters.iter().filter(|(_, cluster)| served.contains(cluster));
    brokers.map(|(broker, _)| broker.clone()).collect()
}

/// Whether the topic's route has this broker, for each name server that responds.
async fn is_in_routes(
    nameservers: &NameServers,
    broker: &str,
    topic: &str,
) -> BTreeMap<String, bool> {
    let routes = routes_of(nameservers, topic).await.into_iter();
    routes.map(|(server, brokers)| (server, brokers.contains(broker))).collect()
}

/// The brokers in the topic's route, for each name server that responds.
async fn routes_of(nameservers: &NameServers, topic: &str) -> BTreeMap<String, BTreeSet<String>> {
    let request = Command::request(GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)], Bytes::new());
    let mut by_server = BTreeMap::new();
    for (server, response) in nameservers.ask_all(&Request::Command(request)).await {
        let Ok(response) = response.map(|it| it.into_command()) else { continue };
        let brokers = match (response.header.code, broker_addresses(&response.body)) {
            (SUCCESS, Ok(all)) => all.into_keys().map(|it| it.name).collect(),
            (TOPIC_NOT_EXIST, _) => BTreeSet::new(),
            _ => continue,
        };
        by_server.insert(server, brokers);
    }
    by_server
}
