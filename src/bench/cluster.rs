//! Creates, reads back and deletes the topics on a `--target` cluster, one topic per slice.
//!
//! A topic is read only after all messages have arrived, so that reading does not affect the
//! measurement. Arrival times are the broker's store times, in whole milliseconds.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::blocking_client::{self, BlockingConn};
use super::ledger::TimingLedger;
use super::load_generator::{QUEUES, Workload};
use super::options::{Shape, Target};
use crate::clock::{Clock, SystemClock};
use crate::remoting::broker_message::{BrokerMessage, split_first};
use crate::remoting::code::request::UPDATE_AND_CREATE_TOPIC;
use crate::remoting::code::{request, response};

const DELETE_TOPIC_IN_BROKER: i32 = 215;

/// A temporary topic that exists until [`delete`] is called.
#[derive(Debug, Clone)]
pub(super) struct TempTopic {
    pub(super) name: String,
    pub(super) broker: SocketAddr,
    pub(super) namesrv: SocketAddr,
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
        // Brokers register topics with name servers asynchronously.
        let (mut conn, name) = (BlockingConn::open(topic.namesrv)?, topic.name.as_str());
        wait_for(&format!("the route of the new topic {name}"), Duration::from_secs(40), || {
            let route = conn.request(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", name)])?;
            Ok(route.header.code == response::SUCCESS)
        })?;
        Ok(topic)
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
        response.number("offset")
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
        let mut response = conn.request(request::PULL_MESSAGE, &ext)?;
        while let Some(bytes) = split_first(&mut response.body) {
            let message =
                BrokerMessage::read(&bytes).context("the broker sent a corrupt message")?;
            ledger.record_body(&message.body, message.stored_ms * 1_000_000);
        }
        response.number("nextBeginOffset")
    }
}

/// Polls the cluster until `is_reached`.
pub(super) fn wait_for(
    what: &str,
    timeout: Duration,
    mut is_reached: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let clock = SystemClock::new();
    while !is_reached()? {
        ensure!(clock.monotonic() < timeout, "timed out after {timeout:?} waiting for {what}");
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Deletes topics of one cluster after the broker has indexed all their messages. Deleting earlier
/// crashes a 4.x broker, which unmaps a topic's files while another thread writes them.
pub(super) fn delete(topics: &[TempTopic], last: &TempTopic) -> anyhow::Result<()> {
    // Messages are indexed in store order across all topics, so one sent to `last` is a barrier.
    let load = Workload { delayed: false, ..Workload::delayed(last.broker, &last.name, 8, 1) };
    load.run_closed_loop(Shape::ONE_AT_A_TIME, |_| Some(0))?;
    let is_indexed = || Ok(last.message_count()? > 0);
    wait_for("the broker to index a message", Duration::from_secs(60), is_indexed)?;
    let (mut broker, mut namesrv) =
        (BlockingConn::open(last.broker)?, BlockingConn::open(last.namesrv)?);
    for topic in topics.iter().chain([last]) {
        let ext = [("topic", topic.name.as_str())];
        broker.request_ok(DELETE_TOPIC_IN_BROKER, &ext)?;
        namesrv.request_ok(request::DELETE_TOPIC_IN_NAMESRV, &ext)?;
    }
    Ok(())
}
