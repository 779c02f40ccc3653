//! Keeps later requests above the stamp of a half message when the proxy that issued it is gone.
//!
//! Only the broker has that stamp, and the clock that it came from may have been ahead. So a bound
//! is saved with the overrides, which also reach the peers and the journal.

use std::sync::atomic::Ordering;

use anyhow::anyhow;

use super::NameService;
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;

/// How far the bound is ahead of the saved stamp. Stamps within it need no write.
const LEAD_US: u64 = 10_000_000;

impl NameService {
    /// Call it before the half message goes to the broker.
    pub(super) async fn cover_stamp(&self, stamp: Stamp) -> anyhow::Result<()> {
        // The semaphore is never closed.
        let _turn = self.saving_bound.acquire().await;
        if stamp.time <= self.overrides.snapshot().half_stamp_bound {
            return Ok(());
        }
        self.save_bound(stamp.time).await
    }

    /// Saves `time`, unless a later stamp is saved. Zero means that there was no half message.
    pub(super) async fn save_bound(&self, time: u64) -> anyhow::Result<()> {
        let bound = time.saturating_add(LEAD_US);
        if time == 0 || bound <= self.overrides.snapshot().half_stamp_bound {
            return Ok(());
        }
        let saved = self
            .overrides
            .change(move |all| all.half_stamp_bound = all.half_stamp_bound.max(bound));
        saved.await.map_err(|err| anyhow!("cannot write steering.json: {err}"))?;
        self.journal.iter().for_each(|journal| journal.publish_overrides());
        Ok(())
    }

    /// Raises the time that new stamps must exceed, once after the start and after each
    /// takeover. That is the bound only if the saved stamp is in the future. Otherwise stamps must
    /// follow the clock, which orders them while a peer is silent.
    pub(super) fn inherit_bound(&self) {
        let claims = self.journal.as_ref().map_or(0, |journal| journal.claims());
        if self.bound_inherited_at.load(Ordering::Acquire) != claims {
            let bound = self.overrides.snapshot().half_stamp_bound;
            let saved = bound.saturating_sub(LEAD_US);
            let time = if is_in_future(saved, self.timers.now_ms()) { bound } else { saved };
            self.table.raise_latest_half(time);
            self.bound_inherited_at.store(claims, Ordering::Release);
        }
    }
}

pub(super) fn is_in_future(stamp_time: u64, now_ms: EpochMs) -> bool {
    (stamp_time / 1_000).cast_signed() > now_ms
}
