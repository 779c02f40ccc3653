//! Tests a stock broker's timer with a message. Its settings cannot show whether the timer works:
//! 5.0.0 with DLedger accepts timer messages, and delivers none.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::REQUEST_TIMEOUT;
use crate::acl::{Grant, is_denial};
use crate::cli::commands::send::new_unique_key;
use crate::cli::commands::send::stock_broker::Unsupported;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::remoting::broker_message::{BrokerMessage, split_first};
use crate::remoting::code::request::{IMMEDIATE_PULL_FIELDS, PULL_MESSAGE};
use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::timers::export_format::ExportRecord;
use crate::upstream::client::Client;
use crate::upstream::settings::broker_timers::BrokerTimers;

/// Every broker creates this topic for itself, and no application consumes it.
const TOPIC: &str = "BenchmarkTest";
const DELAY_MS: i64 = 1_000;
/// How long after its delivery time the message may arrive.
const MAX_LATENESS: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_BUSY_RESPONSES: usize = 20;
const EARLY: &str = "a test message has arrived early; synchronize the clocks of the broker and \
    of this machine";

/// Fails with [`Unsupported`] unless a message arrives, and not early.
pub(super) async fn run(client: &Client, timers: BrokerTimers) -> anyhow::Result<()> {
    let clock = SystemClock::new();
    let mut offset = offset_in(&pull(client, 0).await?, "maxOffset")?;
    let key = new_unique_key();
    let due_ms = send(client, timers, &key, &clock).await?;
    let delay = Duration::from_millis(timers.deliver_ms(DELAY_MS).unsigned_abs());
    let deadline = Instant::now() + delay + MAX_LATENESS;
    while Instant::now() < deadline {
        let response = pull(client, offset).await?;
        if let Some(message) = find(response.body.clone(), &key) {
            if message.stored_ms < due_ms || clock.wall_ms() < due_ms {
                bail!(Unsupported(EARLY.to_owned()));
            }
            return Ok(());
        }
        offset = offset_in(&response, "nextBeginOffset")?;
        if response.body.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
    bail!(Unsupported(format!(
        "the broker's timer has not delivered a test message within {} s of its time; check the \
         broker's clock, timerStopEnqueue, timerStopDequeue and store.log. With DLedger, upgrade \
         it from 5.0.0",
        MAX_LATENESS.as_secs()
    )))
}

/// Sends `key` as the body and the unique key. Returns the due time.
async fn send(
    client: &Client,
    timers: BrokerTimers,
    key: &str,
    clock: &SystemClock,
) -> anyhow::Result<EpochMs> {
    let mut busy_responses = 0;
    loop {
        let now_ms = clock.wall_ms();
        let due_ms = now_ms + DELAY_MS;
        let deliver = timers.deliver_ms(due_ms).to_string();
        let mut record = ExportRecord::new(TOPIC, key.to_owned().into(), now_ms);
        record.set_properties([(name::UNIQ_KEY, key), (name::TIMER_DELIVER_MS, &*deliver)])?;
        let response = request(client, record.send).await?;
        let code = response.header.code;
        if response::is_stored(code) {
            return Ok(due_ms);
        } else if code != response::SYSTEM_BUSY || busy_responses == MAX_BUSY_RESPONSES {
            bail!(rejection(&response));
        }
        busy_responses += 1;
        sleep(POLL_INTERVAL).await;
    }
}

async fn pull(client: &Client, offset: i64) -> anyhow::Result<Command> {
    let offset = offset.to_string();
    let own = [("topic", TOPIC), ("queueId", "0"), ("queueOffset", &*offset), ("maxMsgNums", "32")];
    let fields = [&IMMEDIATE_PULL_FIELDS[..], &own].concat();
    let response = request(client, Command::request(PULL_MESSAGE, &fields, Bytes::new())).await?;
    let code = response.header.code;
    if code != response::SUCCESS && !response::EMPTY_PULLS.contains(&code) {
        bail!(rejection(&response));
    }
    Ok(response)
}

async fn request(client: &Client, command: Command) -> anyhow::Result<Command> {
    let signed = client.sign(command, Some(Grant::for_operator()));
    Ok(client.request(signed, REQUEST_TIMEOUT).await?)
}

fn offset_in(response: &Command, field: &str) -> anyhow::Result<i64> {
    let text = response.header.ext.get(field).and_then(|it| std::str::from_utf8(it).ok());
    let offset = text.and_then(|it| it.parse().ok());
    offset.with_context(|| format!("the broker's response to a pull has no valid {field}"))
}

fn find(mut messages: Bytes, key: &str) -> Option<BrokerMessage> {
    let encoded = std::iter::from_fn(|| split_first(&mut messages));
    encoded.filter_map(|it| BrokerMessage::read(&it)).find(|it| it.body == key.as_bytes())
}

fn rejection(response: &Command) -> Unsupported {
    let (code, remark) = (response.header.code, response.remark());
    let cause = remark.lines().next().unwrap_or_default();
    let remedy = if is_denial(code, &remark) {
        format!("; --access-key needs PUB and SUB on {TOPIC}, and SUB on the group TOOLS_CONSUMER")
    } else if code == response::TOPIC_NOT_EXIST {
        format!("; create the topic {TOPIC} there")
    } else {
        String::new()
    };
    Unsupported(format!("the broker refuses a test of its timer with code {code}: {cause}{remedy}"))
}
