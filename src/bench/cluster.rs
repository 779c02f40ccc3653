//! Creates, reads back and deletes the topics on a `--target` cluster, one topic per slice.
//!
//! A topic is read only after all messages have arrived, so that reading does not affect the
//! measurement. Arrival times are the broker's store times, in whole milliseconds.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use super::blocking_client::{self, Wire};
use super::ledger::Ledger;
use super::load_generator::{Load, QUEUES, number_in};
use super::options::{Shape, Target};
use crate::clock::{Clock, SystemClock};
use crate::remoting::code::{request, response};

const UPDATE_AND_CREATE_TOPIC: i32 = 17;
const DELETE_TOPIC_IN_BROKER: i32 = 215;

/// A temporary topic that exists until [`delete`] is called.
#[derive(Debug, Clone)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) broker: SocketAddr,
    namesrv: SocketAddr,
}

impl Topic {
    /// Creates the topic on the cluster's first master.
    pub(super) fn create(target: &Target, name: String) -> anyhow::Result<Self> {
        let namesrv = target.namesrv;
        let topic = Self { name, broker: blocking_client::master(namesrv)?, namesrv };
        let queues = QUEUES.to_string();
        let ext = [
            ("topic", topic.name.as_str()),
            ("defaultTopic", "TBW102"),
            ("readQueueNums", &queues),
            ("writeQueueNums", &queues),
            ("perm", "6"),
            ("topicFilterType", "SINGLE_TAG"),
            ("topicSysFlag", "0"),
            ("order", "false"),
        ];
        Wire::open(topic.broker)?.demand(UPDATE_AND_CREATE_TOPIC, &ext)?;
        topic.await_route()?;
        Ok(topic)
    }

    /// Waits for the route: brokers register topics with name servers asynchronously.
    fn await_route(&self) -> anyhow::Result<()> {
        let mut wire = Wire::open(self.namesrv)?;
        let clock = SystemClock::new();
        while clock.monotonic() < Duration::from_secs(40) {
            let answer = wire.ask(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", &self.name)])?;
            if answer.header.code == response::SUCCESS {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(50));
        }
        bail!("the name server has no route for the new topic {} after 40 s", self.name)
    }

    /// The number of messages in the topic.
    pub(super) fn stored(&self) -> anyhow::Result<usize> {
        let mut wire = Wire::open(self.broker)?;
        (0..QUEUES).map(|queue| self.end(&mut wire, queue)).sum()
    }

    fn end(&self, wire: &mut Wire, queue: usize) -> anyhow::Result<usize> {
        let queue = queue.to_string();
        let answer =
            wire.demand(request::GET_MAX_OFFSET, &[("topic", &self.name), ("queueId", &queue)])?;
        number(&answer.header, "offset")
    }

    /// Records each message's store time in the ledger.
    pub(super) fn read(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let mut wire = Wire::open(self.broker)?;
        for queue in 0..QUEUES {
            let end = self.end(&mut wire, queue)?;
            let mut at = 0;
            while at < end {
                let next = self.pull(&mut wire, queue, at, ledger)?;
                if next <= at {
                    bail!("no message at offset {at} of queue {queue}, whose max offset is {end}");
                }
                at = next;
            }
        }
        Ok(())
    }

    /// Pulls and records one batch of messages, starting at `offset`. Returns the next offset.
    fn pull(
        &self,
        wire: &mut Wire,
        queue: usize,
        at: usize,
        ledger: &Ledger,
    ) -> anyhow::Result<usize> {
        let (queue, at) = (queue.to_string(), at.to_string());
        let page = [
            ("topic", self.name.as_str()),
            ("queueId", &queue),
            ("queueOffset", &at),
            ("maxMsgNums", "32"),
        ];
        let ext = [&page[..], &request::PULL_AT_ONCE].concat();
        let answer = wire.ask(request::PULL_MESSAGE, &ext)?;
        let mut rest = &answer.body[..];
        while let Some(stored) = Stored::take(&mut rest) {
            if let Some(id) = number_in(stored.body) {
                ledger.arrived(id, stored.at_ms * 1_000_000);
            }
        }
        number(&answer.header, "nextBeginOffset")
    }
}

/// Deletes topics of one cluster after the broker has indexed all their messages. Deleting earlier
/// crashes a 4.x broker, which unmaps a topic's files while another thread writes them.
pub(super) fn delete(topics: &[Topic], last: &Topic) -> anyhow::Result<()> {
    // Messages are indexed in store order across all topics, so one sent to `last` is a barrier.
    let ledger = Ledger::new(1);
    let load = Load {
        broker: last.broker,
        topic: &last.name,
        body: 8,
        delayed: false,
        encrypted: false,
        ahead: Duration::ZERO,
        first: 0,
        ledger: &ledger,
    };
    load.closed(Shape { connections: 1, window: 1 }, |_| Some(0))?;
    let clock = SystemClock::new();
    while last.stored()? == 0 {
        if clock.monotonic() > Duration::from_secs(60) {
            bail!("the broker did not index a message within 60 s");
        }
        thread::sleep(Duration::from_millis(50));
    }
    let (mut broker, mut namesrv) = (Wire::open(last.broker)?, Wire::open(last.namesrv)?);
    for topic in topics.iter().chain([last]) {
        let ext = [("topic", topic.name.as_str())];
        broker.demand(DELETE_TOPIC_IN_BROKER, &ext)?;
        namesrv.demand(request::DELETE_TOPIC_IN_NAMESRV, &ext)?;
    }
    Ok(())
}

fn number(header: &crate::remoting::header::Header, name: &str) -> anyhow::Result<usize> {
    let value =
        header.ext.get(name).and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
    value.with_context(|| {
        format!("the broker's response (code {}) has no field {name}", header.code)
    })
}

/// A message from a pull response.
#[derive(Debug, PartialEq)]
struct Stored<'a> {
    at_ms: i64,
    body: &'a [u8],
}

impl<'a> Stored<'a> {
    /// Decodes the first message and advances `rest` past it.
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let size = usize::try_from(i32::from_be_bytes(*rest.first_chunk()?)).ok()?;
        let (message, behind) = rest.split_at_checked(size)?;
        *rest = behind;
        let sys_flag = i32::from_be_bytes(*message.get(36..)?.first_chunk()?);
        // Sizes of the born host and the store host: an IPv4 or IPv6 address and a port.
        let address = |flag| if sys_flag & flag == 0 { 8 } else { 20 };
        let at = 48 + address(1 << 4);
        let at_ms = i64::from_be_bytes(*message.get(at..)?.first_chunk()?);
        // Skip the store time, store host, reconsume count and prepared transaction offset.
        let at = at + 8 + address(1 << 5) + 4 + 8;
        let len = usize::try_from(i32::from_be_bytes(*message.get(at..)?.first_chunk()?)).ok()?;
        Some(Self { at_ms, body: message.get(at + 4..)?.get(..len)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(sys_flag: i32, addresses: [usize; 2], at_ms: i64) -> Vec<u8> {
        let mut message = vec![0; 36];
        message.extend(sys_flag.to_be_bytes());
        message.extend([0; 8]);
        message.extend(vec![1; addresses[0]]);
        message.extend(at_ms.to_be_bytes());
        message.extend(vec![2; addresses[1]]);
        message.extend([0; 12]);
        message.extend(4i32.to_be_bytes());
        message.extend(b"body\x01t\0\0");
        let size = message.len() as i32;
        message[..4].copy_from_slice(&size.to_be_bytes());
        message
    }

    #[test]
    fn stored_messages_are_read_with_their_times() {
        let bytes = [stored(0, [8, 8], 17), stored(48, [20, 20], 18)].concat();
        let mut rest = &bytes[..];
        for at_ms in [17, 18] {
            assert_eq!(Stored::take(&mut rest), Some(Stored { at_ms, body: b"body" }));
        }
        assert_eq!(Stored::take(&mut rest), None);
        for len in 0..bytes.len() / 2 {
            Stored::take(&mut &bytes[..len]);
        }
    }
}
