//! Hashes the content of messages. The Java client keeps the unique key of a `Message` object that
//! an application fills with another body, so only the content tells such sends from retries.

use futures_util::future::try_join_all;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::intercept::half_message::producer_keys;
use crate::store::{Hold, LookupError};
use crate::timers::TimerService;
use crate::timers::describe::message_tag;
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
        timer.content_hash = held.map(|held| content_hash(&held.hold));
        Ok(())
    }
}

fn content_hash(hold: &Hold) -> u64 {
    let tag = message_tag(hold).unwrap_or_default();
    let parts = [&hold.body, producer_keys(&hold.keys), tag.as_bytes()];
    parts.into_iter().fold(0, |hash, part| xxh3_64_with_seed(part, hash))
}
