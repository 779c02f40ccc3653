//! Transaction support for the stub broker.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// Half messages by commit log offset, kept until their transaction ends.
#[derive(Debug, Default)]
pub(super) struct Halves {
    next: AtomicU64,
    kept: Mutex<HashMap<u64, BrokerMessage>>,
}

impl Halves {
    /// Handles a half message send, a lookup or a commit. Returns `None` for other requests.
    pub(super) fn answer(&self, asked: &Command) -> Option<Command> {
        let place = |key| std::str::from_utf8(asked.header.ext.get(key)?).ok()?.parse::<u64>().ok();
        let mut kept = self.kept.lock();
        let mut answer = asked.reply(response::SUCCESS, None);
        match asked.header.code {
            request::VIEW_MESSAGE_BY_ID => {
                let mut body = Vec::new();
                kept.get(&place("offset")?)?.write(&mut body)?;
                answer.body = body.into();
            }
            request::END_TRANSACTION => {
                kept.remove(&place("commitLogOffset")?);
            }
            request::SEND_MESSAGE | request::SEND_MESSAGE_V2 => {
                let place = self.next.fetch_add(1, Ordering::Relaxed);
                kept.insert(place, half(asked, place)?);
                let id = message_id::encode(Ipv4Addr::LOCALHOST.into(), 1, place);
                // Use the plain offset, so that the id is not mistaken for a held message's.
                let id = [&id[..16], format!("{place:016X}").as_bytes()].concat();
                let fields = [
                    ("msgId", id),
                    ("queueOffset", place.to_string().into_bytes()),
                    ("queueId", b"0".to_vec()),
                ];
                for (key, value) in fields {
                    answer.header.ext.set(key.into(), value.into());
                }
            }
            _ => return None,
        }
        Some(answer)
    }
}

/// Builds the half message as a stock broker stores it.
fn half(send: &Command, place: u64) -> Option<BrokerMessage> {
    let view = Send::of(&send.header)?;
    let topic = std::str::from_utf8(view.topic()).ok()?;
    let own = [(name::REAL_TOPIC, topic), (name::REAL_QID, "0")];
    let host = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let born = std::str::from_utf8(view.field(SendField::BornTimestamp)?).ok()?.parse().ok()?;
    Some(BrokerMessage {
        queue: 0,
        flag: 0,
        queue_offset: place.cast_signed(),
        log_offset: place.cast_signed(),
        sys_flag: 0,
        born_ms: born,
        born_at: host,
        stored_ms: born,
        stored_at: host,
        reconsumed: 0,
        topic: "RMQ_SYS_TRANS_HALF_TOPIC".into(),
        properties: Properties::new(view.properties().bytes()).with(&own).into(),
        body: send.body.clone(),
    })
}
