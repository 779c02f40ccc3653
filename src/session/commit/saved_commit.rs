//! What a later run needs to resume an open commit: the request, and who sent it to which broker.
//! The message itself stays at the broker.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Commit, key_of};
use crate::admission::Admission;
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::route::BrokerId;
use crate::remoting::stored;
use crate::timers::PendingCommit;

/// The number of keys saved per commit. After a restart, cancels by other keys do not wait for it.
const MAX_KEY_HASHES: usize = 16;
/// An upper bound for the field names, the numbers and the layout of one commit in the file.
const OVERHEAD_BYTES: usize = 296;
const BYTES_PER_KEY_HASH: usize = 32;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct SavedCommit {
    cluster: String,
    broker: String,
    broker_id: i64,
    /// The client's address, against which the request is authorized again.
    client: String,
    is_binary: bool,
    /// The stored form of the request's header, and its body, in Base64.
    header: String,
    body: String,
    pub(super) key_hashes: Vec<u64>,
    pub(super) progress: Progress,
}

/// What the attempts so far have established. Later steps include the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Progress {
    #[default]
    Received,
    /// The message has a delay that this proxy is responsible for.
    Delayed,
    /// It is on disk and in the journal, if there is one. Only the rollback remains.
    Held,
}

impl SavedCommit {
    pub(super) fn of(commit: &Commit, pending: &PendingCommit) -> Self {
        let Admission { broker, client, .. } = &*commit.admission;
        Self {
            cluster: broker.cluster.clone(),
            broker: broker.name.clone(),
            broker_id: broker.id,
            client: client.clone(),
            is_binary: commit.request.serialize == SerializeType::RocketMq,
            header: STANDARD.encode(stored::encode(&commit.request.header)),
            body: STANDARD.encode(&commit.request.body),
            // Take from the end, because the unique key is last.
            key_hashes: pending.key_hashes().iter().rev().take(MAX_KEY_HASHES).copied().collect(),
            progress: commit.progress(),
        }
    }

    pub(super) fn into_commit(
        self,
        admission: impl Fn(BrokerId, String) -> Admission,
    ) -> io::Result<Commit> {
        let request = self.request()?;
        let key = key_of(&request, &self.broker);
        let broker = BrokerId { cluster: self.cluster, name: self.broker, id: self.broker_id };
        Ok(Commit {
            is_delayed: self.progress >= Progress::Delayed,
            needs_rollback: self.progress == Progress::Held,
            is_resumed: true,
            ..Commit::new(request, Arc::new(admission(broker, self.client)), key)
        })
    }

    pub(super) fn request(&self) -> io::Result<Command> {
        let decode = |text| STANDARD.decode(text).map(Bytes::from).map_err(io::Error::other);
        Ok(Command {
            serialize: if self.is_binary { SerializeType::RocketMq } else { SerializeType::Json },
            header: stored::decode(&decode(&self.header)?).map_err(io::Error::other)?,
            body: decode(&self.body)?,
        })
    }

    /// The size of the request, to within a few bytes.
    pub(super) fn request_len(&self) -> usize {
        (self.header.len() + self.body.len()) / 4 * 3
    }

    /// An upper bound for the space that it takes in the file, unless its names need escapes.
    pub(super) fn saved_len(&self) -> usize {
        let texts = [&self.cluster, &self.broker, &self.client, &self.header, &self.body];
        let texts: usize = texts.into_iter().map(String::len).sum();
        OVERHEAD_BYTES + texts + self.key_hashes.len() * BYTES_PER_KEY_HASH
    }
}
