//! Serves message lookups by id or key. Held messages are encoded in the broker's format, and
//! delivered messages are fetched from the broker.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::timeout;

use super::{ANSWER_WITHIN, Origin, Requests, SEARCHED_WITHIN, number, reply, text};
use crate::acl::Grant;
use crate::admission::Admitted;
use crate::clock::EpochMs;
use crate::config::times::stamp;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::{PULL_AT_ONCE, PULL_MESSAGE};
use crate::remoting::code::response::{QUERY_NOT_FOUND, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR};
use crate::remoting::command::Command;
use crate::remoting::message_id::TIMER_BIT;
use crate::remoting::properties::name;
use crate::remoting::send::{Send, SendField};
use crate::remoting::stored;
use crate::store::{Held, Life, LookupError, TimerId};
use crate::timers::{State, Timer};
use crate::upstream::broker_config::Signatures;
use crate::upstream::config_cache::ConfigState;

/// How long the search of held messages may delay the broker's response.
const WITHIN: Duration = Duration::from_millis(1_500);
/// Limits on the held messages in one response. Brokers also return at most 64.
const MOST: usize = 64;
const BYTES: usize = 4 << 20;
/// How many messages with the key are examined, including those held for other brokers.
const LOOKED_AT: usize = 1_000;
/// The property that marks a result as not yet delivered.
const HELD_UNTIL: &str = "HELD_UNTIL";

impl Requests {
    /// Looks up a message by id: in the store if it is held, or at its broker if it was delivered.
    pub(super) async fn view(
        &self,
        request: &Command,
        origin: &Origin,
        grant: Option<Grant>,
    ) -> Command {
        let id = TimerId(number(request, "offset").unwrap_or_default() & !TIMER_BIT);
        let nothing = |why: &str| request.reply(SYSTEM_ERROR, Some(why));
        let timer = match self.parts.timers.find_id(id).await {
            Ok(timer) => timer,
            Err(err) => return nothing(&err.to_string()),
        };
        let body = match &timer.history {
            Some(history) => self.delivered(history, grant).await,
            None => self.encoded(&timer, origin).await.ok().flatten().map(Bytes::from),
        };
        let at = timer.ended_at().unwrap_or_default();
        match (body, &timer.state) {
            (Some(body), _) => Command { body, ..reply(request, SUCCESS, &[]) },
            (None, State::Delivered) => nothing(&format!(
                "the message was delivered at {at}, but the broker did not return it"
            )),
            (None, State::Cancelled | State::MaybeDelivered) => {
                nothing(&format!("the message was cancelled at {at}"))
            }
            (None, state) => {
                nothing(state.explanation().as_deref().unwrap_or("cannot read the held message"))
            }
        }
    }

    /// A held message in a broker's format.
    async fn encoded(
        &self,
        timer: &Timer,
        origin: &Origin,
    ) -> Result<Option<Vec<u8>>, LookupError> {
        if !timer.state.may_be_held() {
            return Ok(None);
        }
        let (held, mut bytes) = (self.parts.store.whole(timer.local_id).await?, Vec::new());
        Ok(held.and_then(|held| shown(&held, origin)?.write(&mut bytes)).map(|()| bytes))
    }

    /// Pulls a delivered message from its broker, at the queue offset recorded in the history.
    async fn delivered(&self, life: &Life, grant: Option<Grant>) -> Option<Bytes> {
        let story = life.story.as_ref()?;
        let (queue, offset) = (story.queue.to_string(), story.offset?.to_string());
        let text = |name| std::str::from_utf8(name).ok();
        let place = [
            ("topic", text(&story.topic)?),
            ("queueId", &queue),
            ("queueOffset", &offset),
            ("maxMsgNums", "1"),
        ];
        let pull = [&place[..], &PULL_AT_ONCE].concat();
        let pull = Command::request(PULL_MESSAGE, &pull, Bytes::new());
        let broker = self.parts.cluster.master(text(&story.broker)?)?;
        let found = self.ask(&broker, pull, grant, ANSWER_WITHIN).await?;
        let size = usize::try_from(found.body.as_ref().try_get_i32().ok()?).ok()?;
        (found.header.code == SUCCESS && size <= found.body.len()).then(|| found.body.slice(..size))
    }

    /// Looks up messages by key, and appends the held ones to the broker's results.
    pub(super) async fn query(
        &self,
        request: &Command,
        origin: &Origin,
        admitted: &Admitted,
    ) -> Command {
        let held = timeout(WITHIN, self.held_messages(request, origin));
        let found = self.ask(&origin.address, request.clone(), None, SEARCHED_WITHIN);
        let (found, held) = tokio::join!(found, held);
        let busy = |cause: &str| request.reply(SYSTEM_BUSY, Some(&format!("{cause}; retry later")));
        let held = held.ok().and_then(Result::ok);
        // Under ACL, only the broker's response shows that the client may read the topic.
        let is_public = matches!(&admitted.config, ConfigState::Current(it) if it.signatures == Signatures::Unchecked);
        let found = match found {
            Some(found) => found,
            None if is_public && held.as_ref().is_some_and(|held| !held.is_empty()) => {
                request.reply(QUERY_NOT_FOUND, None)
            }
            None => return busy("the broker did not respond"),
        };
        if held.is_none() && found.header.code == QUERY_NOT_FOUND {
            return busy("held messages cannot be searched at the moment");
        }
        let held = held.unwrap_or_default();
        let takes_more = matches!(found.header.code, SUCCESS | QUERY_NOT_FOUND);
        if held.is_empty() || found.body.len() > BYTES || !takes_more {
            return found;
        }
        if found.header.code == SUCCESS {
            return Command { body: [found.body, held.into()].concat().into(), ..found };
        }
        let now = self.now_ms().to_string();
        let ext = [("indexLastUpdateTimestamp", &*now), ("indexLastUpdatePhyoffset", "0")];
        Command { body: held.into(), ..reply(request, SUCCESS, &ext) }
    }

    /// The messages with the key that are held for this broker, encoded and concatenated.
    async fn held_messages(
        &self,
        request: &Command,
        origin: &Origin,
    ) -> Result<Vec<u8>, LookupError> {
        let (topic, key) = (text(request, "topic"), text(request, "key"));
        let is_unique = text(request, "_UNIQUE_KEY_QUERY") == b"true";
        let time = |key, none| {
            let text = std::str::from_utf8(text(request, key)).ok();
            text.and_then(|text| text.parse::<EpochMs>().ok()).unwrap_or(none)
        };
        let accepted = time("beginTimestamp", 0)..=time("endTimestamp", EpochMs::MAX);
        let most = number(request, "maxNum").map_or(MOST, |most| MOST.min(most as usize));
        let mut records = self.parts.store.lookup_key(Some(topic), key, LOOKED_AT).await?;
        records.retain(|found| {
            let hold = &found.held.hold;
            hold.lane.broker == origin.admission.broker.name
                && accepted.contains(&hold.accepted_ms)
                && (hold.unique_key == key) == is_unique
        });
        let (mut timers, mut body) = (Timer::join(records, Vec::new()), Vec::new());
        self.parts.timers.inspect(&mut timers).await;
        for timer in timers.iter().filter(|it| it.state.may_be_held()).take(most) {
            // Skip messages that would exceed the size limit.
            let fitting =
                self.encoded(timer, origin).await?.filter(|one| body.len() + one.len() <= BYTES);
            body.extend(fitting.unwrap_or_default());
        }
        Ok(body)
    }
}

/// Converts a held message to the form in which a broker returns stored messages.
fn shown(held: &Held, origin: &Origin) -> Option<BrokerMessage> {
    let header = stored::decode(&held.hold.header).ok()?;
    let send = Send::of(&header)?;
    let number =
        |field| -> Option<i64> { std::str::from_utf8(send.field(field)?).ok()?.parse().ok() };
    let int =
        |field| number(field).and_then(|number| i32::try_from(number).ok()).unwrap_or_default();
    let due_ms = held.hold.due_ms;
    let (until, due) = (stamp(due_ms), due_ms.to_string());
    let properties = send.properties().with(&[(HELD_UNTIL, &until), (name::DUE_TIMESTAMP, &due)]);
    Some(BrokerMessage {
        queue: held.hold.lane.queue.max(0),
        flag: int(SendField::Flag),
        queue_offset: 0,
        log_offset: (held.public_id().0 | TIMER_BIT).cast_signed(),
        sys_flag: int(SendField::SysFlag),
        born_ms: number(SendField::BornTimestamp).unwrap_or(held.hold.accepted_ms),
        born_at: held
            .hold
            .client
            .parse()
            .unwrap_or(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0)),
        stored_ms: held.hold.accepted_ms,
        stored_at: origin.door(),
        reconsumed: 0,
        topic: held.hold.lane.topic.clone(),
        properties: properties.into(),
        body: held.hold.body.clone(),
    })
}
