//! Serves message lookups by id or key. Held messages are encoded in the broker's format, and
//! delivered messages are fetched from the broker.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::time::timeout;

use super::{ClientRequest, ext_bytes, ext_number, reply_with_ext};
use crate::acl::Grant;
use crate::admission::Admitted;
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::response::{QUERY_NOT_FOUND, SUCCESS, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::remoting::message_id::TIMER_BIT;
use crate::remoting::properties::name;
use crate::remoting::send::{Send, SendField};
use crate::remoting::stored;
use crate::store::{Held, LookupError, TimerId};
use crate::timers::{Timer, TimerState};
use crate::upstream::settings::broker_config::BrokerAclMode;
use crate::upstream::settings::config_cache::ConfigState;
use crate::util::slowdown::RequestTimeout;

/// How long a search of held or delivered messages may delay the broker's response.
pub(super) const HELD_SEARCH_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_500);
/// Limits on the held messages in one response. Brokers also return at most 64.
const MAX_RESULTS: usize = 64;
const MAX_RESULT_BYTES: usize = 4 << 20;
/// How many messages with the key are examined, including those held for other brokers.
pub(super) const MAX_EXAMINED_MESSAGES: usize = 1_000;
/// The property that marks a result as not yet delivered.
const HELD_UNTIL: &str = "HELD_UNTIL";
/// Admin tools report a message as consumed once a group's offset is greater than its queue offset.
const HELD_QUEUE_OFFSET: i64 = i64::MAX;

impl ClientRequest {
    /// Looks up a message by id: in the store if it is held, or at its broker if it was delivered.
    pub(super) async fn view(&self, grant: Option<Grant>) -> Result<Command, String> {
        let id = TimerId(ext_number(&self.command, "offset").unwrap_or_default() & !TIMER_BIT);
        let timer = self.shared.timers().find_id(id).await.map_err(|err| err.to_string())?;
        let body = match timer.history {
            Some(_) => self.encode_delivered(&timer, grant).await?,
            None => self.encode_held(&timer).await.ok().flatten(),
        };
        let body = body.ok_or_else(|| why_unavailable(&timer))?.into();
        Ok(Command { body, ..self.command.reply(SUCCESS, None) })
    }

    async fn encode_delivered(
        &self,
        timer: &Timer,
        grant: Option<Grant>,
    ) -> Result<Option<Vec<u8>>, String> {
        let (broker, mut message) = self.fetch_delivered(timer, grant).await?;
        // Tools send the log offset to the store host. After a failover, this port leads to a
        // broker that has another message there.
        if broker == self.address {
            message.store_host = self.store_host;
        }
        Ok(encode(&message))
    }

    /// A held message in a broker's format.
    async fn encode_held(&self, timer: &Timer) -> Result<Option<Vec<u8>>, LookupError> {
        if !timer.state.may_be_held() {
            return Ok(None);
        }
        let held = self.shared.store().current().find_with_body(timer.local_id).await?;
        Ok(held.and_then(|held| encode(&to_broker_message(&held, self.store_host)?)))
    }

    /// Looks up messages by key, and appends the held ones to the broker's results.
    pub(super) async fn query(&self, admitted: &Admitted) -> Command {
        let request = &self.command;
        let held = timeout(HELD_SEARCH_TIMEOUT.get(), self.held_messages());
        let (response, held) = tokio::join!(self.forward(), held);
        let busy = |cause: &str| request.reply(SYSTEM_BUSY, Some(&format!("{cause}; retry later")));
        let held = held.ok().and_then(Result::ok);
        // Under ACL, only the broker's response shows that the client may read the topic.
        let is_public = matches!(&admitted.config, ConfigState::Current(it) if it.acl == BrokerAclMode::Disabled);
        let response = match response {
            Some(mut response) if response.header.code == SUCCESS => {
                response.body = self.readdress_delivered(response.body).await;
                response
            }
            Some(response) => response,
            None if is_public && held.as_ref().is_some_and(|held| !held.is_empty()) => {
                request.reply(QUERY_NOT_FOUND, None)
            }
            None => return busy("the broker did not respond"),
        };
        if held.is_none() && response.header.code == QUERY_NOT_FOUND {
            return busy("held messages cannot be searched at the moment");
        }
        let held = held.unwrap_or_default();
        let can_append = matches!(response.header.code, SUCCESS | QUERY_NOT_FOUND);
        if held.is_empty() || response.body.len() > MAX_RESULT_BYTES || !can_append {
            return response;
        }
        if response.header.code == SUCCESS {
            return Command { body: [response.body, held.into()].concat().into(), ..response };
        }
        let now = self.shared.parts.clock.wall_ms().to_string();
        let ext = [("indexLastUpdateTimestamp", &*now), ("indexLastUpdatePhyoffset", "0")];
        Command { body: held.into(), ..reply_with_ext(request, SUCCESS, &ext) }
    }

    /// The messages with the key that are held for this broker, encoded and concatenated.
    async fn held_messages(&self) -> Result<Vec<u8>, LookupError> {
        let request = &self.command;
        let (topic, key) = (ext_bytes(request, "topic"), ext_bytes(request, "key"));
        let is_unique = ext_bytes(request, "_UNIQUE_KEY_QUERY") == b"true";
        let time = |key, default: EpochMs| request.number(key).unwrap_or(default);
        let accepted = time("beginTimestamp", 0)..=time("endTimestamp", EpochMs::MAX);
        let limit = ext_number(request, "maxNum")
            .map_or(MAX_RESULTS, |limit| MAX_RESULTS.min(limit as usize));
        let view = self.shared.parts.store.current();
        let mut records = view.lookup_key(Some(topic), key, MAX_EXAMINED_MESSAGES).await?;
        records.retain(|record| {
            let hold = &record.held.hold;
            hold.lane.broker_name() == self.admission.broker.name
                && accepted.contains(&hold.accepted_ms)
                && (hold.unique_key == key) == is_unique
        });
        let (mut timers, mut body) = (Timer::join(records, Vec::new()), Vec::new());
        self.shared.parts.timers.inspect_or_fail(&mut timers).await?;
        for timer in timers.iter().filter(|it| it.state.may_be_held()).take(limit) {
            let encoded = self.encode_held(timer).await?.unwrap_or_default();
            if body.len() + encoded.len() <= MAX_RESULT_BYTES {
                body.extend(encoded);
            }
        }
        Ok(body)
    }
}

/// The remark for a message that neither the store nor a broker returned.
pub(super) fn why_unavailable(timer: &Timer) -> String {
    let at = timer.ended_at().unwrap_or_default();
    match &timer.state {
        TimerState::Delivered => {
            format!("the message was delivered at {at}, but the broker did not return it")
        }
        TimerState::Cancelled | TimerState::MaybeDelivered => {
            format!("the message was cancelled at {at}")
        }
        state => state.explanation().unwrap_or_else(|| "cannot read the held message".to_owned()),
    }
}

/// Converts a held message to the form in which a broker returns stored messages.
fn to_broker_message(held: &Held, store_host: SocketAddr) -> Option<BrokerMessage> {
    let hold = &held.hold;
    let header = stored::decode(&hold.header).ok()?;
    let send = Send::of(&header)?;
    let int = |field| std::str::from_utf8(send.field(field)?).ok()?.parse::<i32>().ok();
    let due_ms = hold.due_ms;
    let (until, due) = (stamp(due_ms), due_ms.to_string());
    let properties =
        send.properties().with_entries(&[(HELD_UNTIL, &until), (name::DUE_TIMESTAMP, &due)]);
    Some(BrokerMessage {
        queue: hold.lane.queue.max(0),
        flag: int(SendField::Flag).unwrap_or_default(),
        queue_offset: HELD_QUEUE_OFFSET,
        log_offset: (held.public_id().0 | TIMER_BIT).cast_signed(),
        sys_flag: int(SendField::SysFlag).unwrap_or_default(),
        is_prepared: false,
        born_ms: send.born_ms().unwrap_or(hold.accepted_ms),
        born_host: hold.client.parse().unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0)),
        stored_ms: hold.accepted_ms,
        store_host,
        reconsume_times: 0,
        topic: hold.lane.topic.clone(),
        properties: properties.into(),
        body: hold.body.clone(),
    })
}

fn encode(message: &BrokerMessage) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    message.write(&mut bytes).map(|()| bytes)
}
