//! Lists the queues to which a producer may send, from a 105 body.

use super::{BrokerId, QueueMapping, RouteError, broker_addresses, queues};

/// Bounds the list, whatever count a route states. Higher queue ids are left out.
const MAX_QUEUES_PER_BROKER: i32 = 4096;
/// The most queues that a topic gets on each broker that creates it from a template.
pub(crate) const NEW_TOPIC_QUEUES: i32 = 4;

/// Every writable queue of a broker that has a master, with that master, in sorted order. For a
/// static topic, these are the logical queues, each at its leader. For a template, they are those
/// that a new topic will have.
pub(crate) fn write_queues(body: &[u8]) -> Result<Vec<(BrokerId, i32)>, RouteError> {
    let (brokers, mapping) = (broker_addresses(body)?, QueueMapping::read(body)?);
    let mut writable = Vec::new();
    for data in queues(body)?.into_iter().filter(|it| it.is_writable()) {
        let name = data.broker.as_str();
        let Some(master) = brokers.keys().find(|it| it.id == 0 && it.name == name) else {
            continue;
        };
        let ids: Vec<i32> = if mapping.applies_to(name) {
            let claimed = mapping.logical_queues(name).into_values();
            claimed.filter(|id| mapping.leader(*id) == Some(name)).collect()
        } else {
            let limit = if data.is_template() { NEW_TOPIC_QUEUES } else { MAX_QUEUES_PER_BROKER };
            (0..data.write_queues.min(limit)).collect()
        };
        writable.extend(ids.into_iter().map(|id| (master.clone(), id)));
    }
    writable.sort();
    Ok(writable)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKERS: &str = r#""brokerDatas":[
        {"brokerName":"a","brokerAddrs":{0:"a:1",1:"a:2"}},
        {"brokerName":"b","brokerAddrs":{0:"b:1"}},
        {"brokerName":"read-only","brokerAddrs":{0:"r:1"}},
        {"brokerName":"slave-only","brokerAddrs":{1:"s:2"}}]"#;
    const QUEUES: &str = r#""queueDatas":[
        {"brokerName":"b","perm":6,"writeQueueNums":1,"readQueueNums":4},
        {"brokerName":"read-only","perm":4,"writeQueueNums":4},
        {"brokerName":"slave-only","perm":6,"writeQueueNums":4},
        {"brokerName":"a","perm":6,"writeQueueNums":2}]"#;

    fn listed(body: &str) -> Vec<String> {
        let all = write_queues(body.as_bytes()).unwrap().into_iter();
        all.map(|(broker, queue)| format!("{}/{} {queue}", broker.name, broker.id)).collect()
    }

    #[test]
    fn only_the_write_queues_of_writable_masters_are_listed() {
        assert_eq!(listed(&format!("{{{BROKERS},{QUEUES}}}")), ["a/0 0", "a/0 1", "b/0 0"]);
    }

    #[test]
    fn a_logical_queue_is_listed_at_its_leader() {
        let mapping = r#""topicQueueMappingByBroker":{
            "a":{"currIdMap":{0:0,2:1},"epoch":1,"totalQueues":3},
            "b":{"currIdMap":{1:0,2:1},"epoch":2,"totalQueues":3}}"#;
        let body = format!("{{{BROKERS},{QUEUES},{mapping}}}");
        assert_eq!(listed(&body), ["a/0 0", "b/0 1", "b/0 2"]);
    }

    #[test]
    fn an_absurd_count_is_bounded() {
        let queues = QUEUES.replace(":2}", &format!(":{}}}", i32::MAX));
        assert_eq!(listed(&format!("{{{BROKERS},{queues}}}")).len(), 4097);
    }
}
