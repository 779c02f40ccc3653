//! Hashes the content of messages. The Java client keeps the unique key when an application reuses
//! a `Message` object with a new body. Only the content distinguishes such a send from a retry.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::try_join_all;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::api::messages::Message;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::store::{Hold, LookupError};
use crate::timers::TimerService;
use crate::timers::describe::text;
use crate::timers::timer::Timer;

/// How many bodies are in memory at a time.
const CONCURRENT_READS: usize = 16;

impl TimerService {
    /// Sets the content hash of the timers that have a record and a unique key.
    pub(in crate::timers) async fn read_content_hashes(
        &self,
        mut timers: Vec<&mut Timer>,
    ) -> Result<(), LookupError> {
        timers.retain(|it| it.record.iter().any(|it| !it.held.hold.unique_key.is_empty()));
        for group in timers.chunks_mut(CONCURRENT_READS) {
            let reads: Vec<_> = group.iter_mut().map(|it| self.read_content_hash(it)).collect();
            try_join_all(reads).await?;
        }
        Ok(())
    }

    async fn read_content_hash(&self, timer: &mut Timer) -> Result<(), LookupError> {
        let held = self.store.find_with_body(timer.local_id).await?;
        timer.content_hash = held.map(|held| hash_of_record(&held.hold));
        Ok(())
    }
}

/// `None` if the lookup has returned no body.
pub(super) fn hash_of_message(message: &Message) -> Option<u64> {
    let properties = message.properties.as_ref()?;
    let body = match &message.body {
        Some(text) => text.as_bytes().to_vec(),
        None => STANDARD.decode(message.body_base64.as_ref()?).ok()?,
    };
    Some(content_hash(&body, |name| properties.get(name).cloned()))
}

fn hash_of_record(hold: &Hold) -> u64 {
    let header = stored::decode(&hold.header).ok();
    hash_of_send(header.as_ref().and_then(Send::of), &hold.body)
}

pub(super) fn hash_of_send(send: Option<Send<'_>>, body: &[u8]) -> u64 {
    content_hash(body, |name| send?.properties().get(name).map(text))
}

fn content_hash(body: &[u8], property: impl Fn(&str) -> Option<String>) -> u64 {
    let [keys, tag] = [name::KEYS, name::TAGS].map(|name| property(name).unwrap_or_default());
    let parts = [body, keys.as_bytes(), tag.as_bytes()];
    parts.into_iter().fold(0, |hash, part| xxh3_64_with_seed(part, hash))
}
