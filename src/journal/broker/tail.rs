//! Reads the end of a queue that no worker follows.

use std::time::Duration;

use anyhow::Context;

use crate::journal::format::entry::{Entry, EntryCodec};
use crate::journal::format::header::EntryKind;
use crate::journal::format::keys::Keyring;
use crate::journal::host::{Connector, QueueAddress};

/// How many messages at the end of a queue are searched for its last entry.
const TAIL_LENGTH: u64 = 8;

/// The end of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    NoMaster,
    /// It was never used, or all its entries have expired.
    Empty {
        end: u64,
    },
    Retired,
    /// `lease` is the lease of the last entry, if this proxy can read that entry.
    Open {
        end: u64,
        lease: Option<Duration>,
        /// The writer of that entry had no pending message.
        is_empty: bool,
    },
}

impl Tail {
    pub(crate) async fn read(
        brokers: &dyn Connector,
        topic: &str,
        broker: &str,
        keys: &Keyring,
    ) -> anyhow::Result<Self> {
        let connection =
            brokers.connect(QueueAddress { topic, broker, other_broker: None }).await?;
        let (min, end) = connection.bounds().await?;
        if min >= end {
            return Ok(Self::Empty { end });
        }
        let codec = EntryCodec::new(topic, broker);
        for offset in (min.max(end.saturating_sub(TAIL_LENGTH))..end).rev() {
            let pulled = connection.pull(offset, 1).await?;
            let body = pulled.bodies.first().context("the broker does not return the entry")?;
            match codec.open(offset, body, keys) {
                Entry::Valid(it) if it.header.kind == EntryKind::Retire => {
                    return Ok(Self::Retired);
                }
                Entry::Valid(it) => {
                    let (lease, is_empty) = (Some(it.header.lease()), it.header.is_empty);
                    return Ok(Self::Open { end, lease, is_empty });
                }
                Entry::Unreadable(_) => break,
                Entry::HandbackRequest(_) | Entry::Misplaced | Entry::Invalid => {}
            }
        }
        Ok(Self::Open { end, lease: None, is_empty: false })
    }
}
