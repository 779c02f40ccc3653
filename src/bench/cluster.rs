//! Creates, reads back and deletes the topics on a `--target` cluster, one topic per slice.
//!
//! A topic is read only after all messages have arrived, so that reading does not affect the
//! measurement. Arrival times are the broker's store times, in whole milliseconds.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use super::blocking_client::{self, BlockingConn};
use super::ledger::TimingLedger;
use super::load_generator::{QUEUES, Workload};
use super::options::{Shape, Target};
use super::traffic::message_number;
use crate::clock::{Clock, SystemClock};
use crate::remoting::code::request::UPDATE_AND_CREATE_TOPIC;
use crate::remoting::code::{request, response};

const DELETE_TOPIC_IN_BROKER: i32 = 215;

/// A temporary topic that exists until [`delete`] is called.
#[derive(Debug, Clone)]
pub(super) struct TempTopic {
    pub(super) name: String,
    pub(super) broker: SocketAddr,
    namesrv: SocketAddr,
}

impl TempTopic {
    /// Refers to a topic on the cluster's first master, without creating it.
    pub(super) fn named(target: &Target, name: String) -> anyhow::Result<Self> {
        let namesrv = target.namesrv;
        Ok(Self { name, broker: blocking_client::find_master(namesrv)?, namesrv })
    }

    /// Creates the topic on the cluster's first master.
    pub(super) fn create(target: &Target, name: String) -> anyhow::Result<Self> {
        let topic = Self::named(target, name)?;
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
        BlockingConn::open(topic.broker)?.request_ok(UPDATE_AND_CREATE_TOPIC, &ext)?;
        topic.await_route()?;
        Ok(topic)
    }

    /// Waits for the route: brokers register topics with name servers asynchronously.
    fn await_route(&self) -> anyhow::Result<()> {
        let mut conn = BlockingConn::open(self.namesrv)?;
        let clock = SystemClock::new();
        while clock.monotonic() < Duration::from_secs(40) {
            let response =
                conn.request(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", &self.name)])?;
            if response.header.code == response::SUCCESS {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(50));
        }
        bail!("the name server has no route for the new topic {} after 40 s", self.name)
    }

    /// The number of messages in the topic.
    pub(super) fn message_count(&self) -> anyhow::Result<usize> {
        let mut conn = BlockingConn::open(self.broker)?;
        (0..QUEUES).map(|queue| self.max_offset(&mut conn, queue)).sum()
    }

    fn max_offset(&self, conn: &mut BlockingConn, queue: usize) -> anyhow::Result<usize> {
        let queue = queue.to_string();
        let response = conn
            .request_ok(request::GET_MAX_OFFSET, &[("topic", &self.name), ("queueId", &queue)])?;
        numeric_field(&response.header, "offset")
    }

    /// Records each message's store time in the ledger.
    pub(super) fn read_arrivals(&self, ledger: &TimingLedger) -> anyhow::Result<()> {
        let mut conn = BlockingConn::open(self.broker)?;
        for queue in 0..QUEUES {
            let max_offset = self.max_offset(&mut conn, queue)?;
            let mut offset = 0;
            while offset < max_offset {
                let next = self.pull(&mut conn, queue, offset, ledger)?;
                if next <= offset {
                    bail!(
                        "no message at offset {offset} of queue {queue}, whose max offset is {max_offset}"
                    );
                }
                offset = next;
            }
        }
        Ok(())
    }

    /// Pulls and records one batch of messages, starting at `offset`. Returns the next offset.
    fn pull(
        &self,
        conn: &mut BlockingConn,
        queue: usize,
        offset: usize,
        ledger: &TimingLedger,
    ) -> anyhow::Result<usize> {
        let (queue, offset) = (queue.to_string(), offset.to_string());
        let page = [
            ("topic", self.name.as_str()),
            ("queueId", &queue),
            ("queueOffset", &offset),
            ("maxMsgNums", "32"),
        ];
        let ext = [&page[..], &request::IMMEDIATE_PULL_FIELDS].concat();
        let response = conn.request(request::PULL_MESSAGE, &ext)?;
        let mut rest = &response.body[..];
        while let Some(message) = PulledMessage::take(&mut rest) {
            if let Some(id) = message_number(message.body) {
                ledger.record_arrival(id, message.stored_ms * 1_000_000);
            }
        }
        numeric_field(&response.header, "nextBeginOffset")
    }
}

/// Deletes topics of one cluster after the broker has indexed all their messages. Deleting earlier
/// crashes a 4.x broker, which unmaps a topic's files while another thread writes them.
pub(super) fn delete(topics: &[TempTopic], last: &TempTopic) -> anyhow::Result<()> {
    // Messages are indexed in store order across all topics, so one sent to `last` is a barrier.
    let ledger = TimingLedger::new(1);
    let load =
        Workload { delayed: false, ..Workload::delayed(last.broker, &last.name, 8, &ledger) };
    load.run_closed_loop(Shape { connections: 1, window: 1 }, |_| Some(0))?;
    let clock = SystemClock::new();
    while last.message_count()? == 0 {
        if clock.monotonic() > Duration::from_secs(60) {
            bail!("the broker did not index a message within 60 s");
        }
        thread::sleep(Duration::from_millis(50));
    }
    let (mut broker, mut namesrv) =
        (BlockingConn::open(last.broker)?, BlockingConn::open(last.namesrv)?);
    for topic in topics.iter().chain([last]) {
        let ext = [("topic", topic.name.as_str())];
        broker.request_ok(DELETE_TOPIC_IN_BROKER, &ext)?;
        namesrv.request_ok(request::DELETE_TOPIC_IN_NAMESRV, &ext)?;
    }
    Ok(())
}

fn numeric_field(header: &crate::remoting::header::Header, name: &str) -> anyhow::Result<usize> {
    let value =
        header.ext.get(name).and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
    value.with_context(|| {
        format!("the broker's response (code {}) has no field {name}", header.code)
    })
}

/// A message from a pull response.
#[derive(Debug, PartialEq)]
struct PulledMessage<'a> {
    stored_ms: i64,
    body: &'a [u8],
}

impl<'a> PulledMessage<'a> {
    /// Decodes the first message and advances `rest` past it.
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let size = usize::try_from(i32::from_be_bytes(*rest.first_chunk()?)).ok()?;
        let (message, remainder) = rest.split_at_checked(size)?;
        *rest = remainder;
        let sys_flag = i32::from_be_bytes(*message.get(36..)?.first_chunk()?);
        // Sizes of the born host and the store host: an IPv4 or IPv6 address and a port.
        let address = |flag| if sys_flag & flag == 0 { 8 } else { 20 };
        let at = 48 + address(1 << 4);
        let stored_ms = i64::from_be_bytes(*message.get(at..)?.first_chunk()?);
        // Skip the store time, store host, reconsume count and prepared transaction offset.
        let at = at + 8 + address(1 << 5) + 4 + 8;
        let len = usize::try_from(i32::from_be_bytes(*message.get(at..)?.first_chunk()?)).ok()?;
        Some(Self { stored_ms, body: message.get(at + 4..)?.get(..len)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_message(sys_flag: i32, addresses: [usize; 2], stored_ms: i64) -> Vec<u8> {
        let mut message = vec![0; 36];
        message.extend(sys_flag.to_be_bytes());
        message.extend([0; 8]);
        message.extend(vec![1; addresses[0]]);
        message.extend(stored_ms.to_be_bytes());
        message.extend(vec![2; addresses[1]]);
        message.extend([0; 12]);
        message.extend(4i32.to_be_bytes());
        message.extend(b"body\x01t\0\0");
        let size = message.len() as i32;
        message[..4].copy_from_slice(&size.to_be_bytes());
        message
    }

    #[test]
    fn decodes_store_time_and_body_of_pulled_messages() {
        let bytes = [encode_message(0, [8, 8], 17), encode_message(48, [20, 20], 18)].concat();
        let mut rest = &bytes[..];
        for stored_ms in [17, 18] {
            assert_eq!(
                PulledMessage::take(&mut rest),
                Some(PulledMessage { stored_ms, body: b"body" })
            );
        }
        assert_eq!(PulledMessage::take(&mut rest), None);
        for len in 0..bytes.len() / 2 {
            PulledMessage::take(&mut &bytes[..len]);
        }
    }
}
