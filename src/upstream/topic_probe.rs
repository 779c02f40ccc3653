//! Which topics a broker has. A broker makes a topic with the first message for it, and consumers
//! look for new topics every 30 s: one that came to be only when a held message is due would keep
//! the message from them for as long. So it is made when its first message is held.
//!
//! A name server is asked first: what consumers can find need not be made. Then the broker is sent
//! a message for a queue that no topic has. It judges the topic, makes it if it may, and only then
//! refuses the queue, so that nothing is stored.
//!
//! Called by admission for every message that is held. Those of a known topic never wait, the first
//! ones of a new topic for [`super::probe_cache::PATIENCE`] at most, whatever the servers do.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::cluster::Cluster;
use super::nameservers::NameServers;
use super::pool::Pool;
use super::probe_cache::{ANSWER_WITHIN, Ask, Asked, Verdict};
use super::queue_counts::Queues;
use crate::acl::Grant;
use crate::remoting::code::response::{
    MESSAGE_ILLEGAL, NO_PERMISSION, SERVICE_NOT_AVAILABLE, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR,
    TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::route::{QueueData, queues};
use crate::remoting::send::SendField;
use crate::remoting::stored;

/// Topics of brokers' own that they take no message for, and that routes name all the same.
const RESERVED: [&str; 3] = ["SCHEDULE_TOPIC_XXXX", "SELF_TEST_TOPIC", "OFFSET_MOVED_EVENT"];
/// A queue that no topic has. A negative one would leave the choice to the broker.
const NO_QUEUE: &str = "2147483647";

/// The topics of one broker.
pub(crate) type TopicsOf<A = Servers> = Asked<A>;

/// The name servers and the broker itself.
pub(crate) struct Servers {
    broker: String,
    queues: Queues,
    nameservers: NameServers,
    cluster: Cluster,
    pool: Pool,
}

impl TopicsOf {
    pub(super) fn new(
        broker: &str,
        nameservers: &NameServers,
        cluster: &Cluster,
        pool: &Pool,
    ) -> Self {
        Self::asking(Servers {
            broker: broker.to_owned(),
            queues: Queues::new(broker.to_owned(), nameservers.clone()),
            nameservers: nameservers.clone(),
            cluster: cluster.clone(),
            pool: pool.clone(),
        })
    }

    /// Checks that the broker takes the topic of this send, creating the topic if necessary.
    pub(crate) async fn ensure(
        self: &Arc<Self>,
        topic: &Bytes,
        send: &Header,
        grant: Option<Grant>,
    ) -> Verdict {
        if self.has(topic) {
            return Verdict::Fine;
        }
        let (sender, verdict) = oneshot::channel();
        // Copies, so that the cache does not keep the whole frame in memory.
        let (topic, example) = (Bytes::copy_from_slice(topic), (stored::encode(send), grant));
        self.ask(&topic, &example, Box::new(move |verdict| drop(sender.send(verdict))));
        verdict.await.unwrap_or(Verdict::Fine)
    }

    /// Whether [`TopicsOf::lacks`] is to be asked.
    pub(crate) fn may_lack(&self, topic: &Bytes, queue: i32) -> bool {
        self.servers.queues.may_lack(topic, queue)
    }

    /// How many queues a topic has if this is none of them.
    pub(crate) async fn lacks(&self, topic: &Bytes, queue: i32) -> Option<i32> {
        self.servers.queues.lacks(topic, queue).await
    }
}

// === impl Servers ===

impl Ask for Servers {
    /// The header of a message, as it is stored, and permission to sign for its sender.
    type Example = (Bytes, Option<Grant>);

    /// A topic that was deleted is made again after that.
    const FRESH: Duration = Duration::from_secs(30);

    async fn ask(&self, topic: &Bytes, (send, grant): &Self::Example) -> Option<Verdict> {
        let address = self.cluster.master(&self.broker)?;
        let route = self.nameservers.route(topic).await.ok()?;
        self.queues.note(topic, &route.body);
        match route.header.code {
            SUCCESS if is_closed(&route.body) => {
                let topic = String::from_utf8_lossy(topic);
                let remark = format!(
                    "topic {topic} may not be written to: no broker has a queue with write permission for it"
                );
                return Some(Verdict::Refused { code: NO_PERMISSION, remark });
            }
            SUCCESS if names(&route.body, &self.broker) && !is_reserved(topic) => {
                return Some(Verdict::Fine);
            }
            SUCCESS | TOPIC_NOT_EXIST => {}
            _ => return None,
        }
        let client = self.pool.client(&address).await.ok()?;
        let request = client.signed(no_queue(send)?, *grant);
        let response = client.call(request, ANSWER_WITHIN).await.ok()?;
        judge(response.header.code, response.remark())
    }
}

fn is_reserved(topic: &Bytes) -> bool {
    RESERVED.iter().any(|name| topic == name)
}

/// Whether a route has queues at this broker. One that has none at all says nothing against it.
fn names(route: &[u8], broker: &str) -> bool {
    let queues = queues(route).unwrap_or_default();
    queues.is_empty() || queues.iter().any(|queues| queues.broker == broker)
}

/// Whether all that a route has are queues that nobody may write to.
fn is_closed(route: &[u8]) -> bool {
    let queues = queues(route).unwrap_or_default();
    !queues.is_empty() && !queues.iter().any(QueueData::takes_messages)
}

/// A message like this one, so that the topic becomes what it would be, but for no queue. No signature of its sender would
/// fit it.
fn no_queue(send: &Bytes) -> Option<Command> {
    let mut header = stored::decode(send).ok()?;
    for (field, value) in [(SendField::QueueId, NO_QUEUE), (SendField::Properties, "")] {
        let key = field.key(header.code).as_bytes();
        header.ext.set(Bytes::from_static(key), Bytes::from_static(value.as_bytes()));
    }
    Some(Command { serialize: SerializeType::Json, header, body: Bytes::new() })
}

/// What the answer to a message for no queue says of its topic; `None`: nothing, for now.
fn judge(code: i32, remark: String) -> Option<Verdict> {
    match code {
        SYSTEM_BUSY | SERVICE_NOT_AVAILABLE => None,
        MESSAGE_ILLEGAL | NO_PERMISSION | TOPIC_NOT_EXIST => {
            Some(Verdict::Refused { code, remark })
        }
        SYSTEM_ERROR if is_no_name(&remark) => Some(Verdict::Refused { code, remark }),
        // The queue is refused, so the topic is there; or the question is, for want of a signature
        // (ACL), which says nothing of the topic and will not change.
        _ => Some(Verdict::Fine),
    }
}

/// `The specified topic is blank.`, `The specified topic contains illegal characters`; up to 4.6
/// `the topic[TBW102] is conflict with system reserved words.`
fn is_no_name(remark: &str) -> bool {
    remark.starts_with("The specified topic") || remark.starts_with("the topic[")
}

#[cfg(test)]
mod tests;
