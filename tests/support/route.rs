//! The bodies of a name server's responses, in the format of a stock 4.9 server.

use crate::peer::ScriptedPeer;

/// The brokers of one cluster. Each has four readable and writable queues of every topic.
pub struct Routes {
    cluster: &'static str,
    id_quote: String,
    brokers: Vec<Broker>,
}

struct Broker {
    name: String,
    addresses: Vec<(i64, String)>,
    queues: i32,
    permission: i32,
}

impl Routes {
    /// Each replica has a broker name, an id and an address. Those of one name must be adjacent.
    pub fn new(replicas: &[(&str, i64, &str)]) -> Self {
        let brokers = replicas.chunk_by(|a, b| a.0 == b.0).map(|group| Broker {
            name: group[0].0.to_owned(),
            addresses: group.iter().map(|&(_, id, address)| (id, address.to_owned())).collect(),
            queues: 4,
            permission: 6,
        });
        Self { cluster: "DefaultCluster", id_quote: String::new(), brokers: brokers.collect() }
    }

    /// Only the master of `broker-a`.
    pub fn single(address: &str) -> Self {
        Self::new(&[("broker-a", 0, address)])
    }

    pub fn in_cluster(self, cluster: &'static str) -> Self {
        Self { cluster, ..self }
    }

    /// A name server quotes the broker ids for clients from 4.9.4 on.
    pub fn with_id_quote(self, quote: &str) -> Self {
        Self { id_quote: quote.to_owned(), ..self }
    }

    pub fn with_queues(mut self, name: &str, queues: i32, permission: i32) -> Self {
        let broker = self.brokers.iter_mut().find(|it| it.name == name).expect("a listed broker");
        broker.queues = queues;
        broker.permission = permission;
        self
    }

    /// The response to GET_ROUTEINFO_BY_TOPIC (105).
    pub fn route_body(&self) -> String {
        let data = self.join(|broker| self.broker_data(broker));
        let queues = self.join(|Broker { name, queues, permission, .. }| {
            format!(
                r#"{{"brokerName":"{name}","perm":{permission},"readQueueNums":{queues},"topicSysFlag":0,"writeQueueNums":{queues}}}"#
            )
        });
        format!(r#"{{"brokerDatas":[{data}],"filterServerTable":{{}},"queueDatas":[{queues}]}}"#)
    }

    /// Like [`Self::route_body`], for a static topic. `leaders` has the broker of each logical queue.
    pub fn static_route_body(&self, leaders: &[&str]) -> String {
        let total = leaders.len();
        let mappings = self.join(|Broker { name, .. }| {
            let led = (0..total).filter(|queue| leaders[*queue] == name.as_str()).enumerate();
            let ids = Vec::from_iter(led.map(|(physical, queue)| format!("{queue}:{physical}")));
            let ids = ids.join(",");
            format!(r#""{name}":{{"currIdMap":{{{ids}}},"epoch":1,"totalQueues":{total}}}"#)
        });
        let mappings = format!(r#"{{"topicQueueMappingByBroker":{{{mappings}}},"#);
        self.route_body().replacen('{', &mappings, 1)
    }

    /// The response to GET_BROKER_CLUSTER_INFO (106).
    pub fn cluster_body(&self) -> String {
        let cluster = self.cluster;
        let table = self.join(|it| format!(r#""{}":{}"#, it.name, self.broker_data(it)));
        let names = self.join(|it| format!(r#""{}""#, it.name));
        format!(r#"{{"brokerAddrTable":{{{table}}},"clusterAddrTable":{{"{cluster}":[{names}]}}}}"#)
    }

    /// Starts a name server that gives these responses.
    pub async fn serve(&self) -> ScriptedPeer {
        ScriptedPeer::name_server(&self.route_body(), &self.cluster_body()).await
    }

    fn broker_data(&self, Broker { name, addresses, .. }: &Broker) -> String {
        let Self { cluster, id_quote, .. } = self;
        let entries =
            addresses.iter().map(|(id, at)| format!(r#"{id_quote}{id}{id_quote}:"{at}""#));
        let entries = entries.collect::<Vec<_>>().join(",");
        format!(r#"{{"brokerAddrs":{{{entries}}},"brokerName":"{name}","cluster":"{cluster}"}}"#)
    }

    fn join(&self, entry: impl Fn(&Broker) -> String) -> String {
        self.brokers.iter().map(entry).collect::<Vec<_>>().join(",")
    }
}
