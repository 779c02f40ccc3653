//! What the runner needs from the cluster behind the proxy.

use crate::model::Model;
use crate::wire::Record;

pub(crate) trait Backend {
    fn namesrv(&self) -> String;

    fn create_topic(&self, topic: &str);

    fn has_topic(&self, topic: &str) -> bool;

    /// Everything that consumers of a topic have been offered, each queue in order.
    fn read_topic(&self, topic: &str) -> Vec<Record>;

    /// Access to faults and internal state. `None` for a stock broker.
    fn model(&self) -> Option<&Model>;
}

impl Backend for Model {
    fn namesrv(&self) -> String {
        self.namesrv_address()
    }

    fn create_topic(&self, topic: &str) {
        self.add_topic(topic);
    }

    fn has_topic(&self, topic: &str) -> bool {
        self.topics().contains(topic)
    }

    fn read_topic(&self, topic: &str) -> Vec<Record> {
        self.records(topic)
    }

    fn model(&self) -> Option<&Model> {
        Some(self)
    }
}
