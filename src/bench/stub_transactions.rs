//! Transaction support for the stub broker.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// Half messages by commit log offset, kept until their transaction ends.
#[derive(Debug, Default)]
pub(super) struct HalfMessageStore {
    next_offset: AtomicU64,
    messages: Mutex<HashMap<u64, BrokerMessage>>,
}

impl HalfMessageStore {
    /// Handles a half message send, a lookup or a commit. Returns `None` for other requests.
    pub(super) fn handle(&self, command: &Command) -> Option<Command> {
        let offset = |key| command.number::<u64>(key).ok();
        let mut messages = self.messages.lock();
        let mut reply = command.reply(response::SUCCESS, None);
        match command.header.code {
            request::VIEW_MESSAGE_BY_ID => {
                let mut body = Vec::new();
                messages.get(&offset("offset")?)?.write(&mut body)?;
                reply.body = body.into();
            }
            request::END_TRANSACTION => {
                messages.remove(&offset("commitLogOffset")?);
            }
            request::SEND_MESSAGE | request::SEND_MESSAGE_V2 => {
                let offset = self.next_offset.fetch_add(1, Ordering::Relaxed);
                messages.insert(offset, half_message(command, offset)?);
                // Use the plain offset, so that the id is not mistaken for a held message's.
                let id = format!("7F00000100000001{offset:016X}");
                reply.header.ext.set("msgId".into(), id.into());
                reply.header.ext.set("queueOffset".into(), offset.to_string().into());
                reply.header.ext.set("queueId".into(), "0".into());
            }
            _ => return None,
        }
        Some(reply)
    }
}

/// Builds the half message as a stock broker stores it.
fn half_message(send: &Command, offset: u64) -> Option<BrokerMessage> {
    let view = Send::of(&send.header)?;
    let topic = std::str::from_utf8(view.topic()).ok()?;
    let real_destination = [(name::REAL_TOPIC, topic), (name::REAL_QID, "0")];
    let host = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let born = std::str::from_utf8(view.field(SendField::BornTimestamp)?).ok()?.parse().ok()?;
    Some(BrokerMessage {
        queue: 0,
        flag: 0,
        queue_offset: offset.cast_signed(),
        log_offset: offset.cast_signed(),
        sys_flag: 0,
        is_prepared: false,
        born_ms: born,
        born_host: host,
        stored_ms: born,
        store_host: host,
        reconsume_times: 0,
        topic: "RMQ_SYS_TRANS_HALF_TOPIC".into(),
        properties: Properties::new(view.properties().bytes())
            .with_entries(&real_destination)
            .into(),
        body: send.body.clone(),
    })
}
