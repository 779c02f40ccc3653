//! Rejects holds while free disk space is below `--min-free`. The reserve is needed to copy
//! accepted messages to slot files and to record their completion.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use crate::disk::{Disk, resume_threshold};
use crate::store::error::HoldError;

/// Minimum interval between checks, which run only on demand. At most a few segments can fill up in
/// this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The last known free space of the data directory's file system.
pub(in crate::store) struct FreeSpace {
    disk: Disk,
    dir: PathBuf,
    min_free: u64,
    gauge: Gauge,
    last: Mutex<LastCheck>,
    /// Why an advance or a completion has failed, if no segment could be allocated since.
    exhaustion: Mutex<Option<HoldError>>,
}

#[derive(Default)]
struct LastCheck {
    checked_at: Option<Duration>,
    free: u64,
    low: bool,
}

impl FreeSpace {
    /// `min_free` is the threshold in bytes; 0 disables it.
    pub(in crate::store) fn new(disk: Disk, dir: PathBuf, min_free: u64, gauge: Gauge) -> Self {
        Self { disk, dir, min_free, gauge, last: Mutex::default(), exhaustion: Mutex::default() }
    }

    /// Checks the free space, unless it was checked recently. `now` is monotonic time.
    pub(in crate::store) fn check(&self, now: Duration) {
        let mut last = self.last.lock();
        if last.checked_at.is_some_and(|checked_at| now.saturating_sub(checked_at) < CHECK_INTERVAL)
        {
            return;
        }
        last.checked_at = Some(now);
        match self.disk.free(&self.dir) {
            Ok(free) => {
                last.free = free;
                self.gauge.set(i64::try_from(free).unwrap_or(i64::MAX));
                let resume_at = resume_threshold(self.min_free);
                last.low = free < if last.low { resume_at } else { self.min_free };
            }
            // Keep accepting holds. If the disk is really full, segment allocation rejects them.
            Err(err) => {
                tracing::warn!(dir = %self.dir.display(), %err, "cannot determine free disk space");
                last.low = false;
                last.free = u64::MAX;
            }
        }
    }

    /// The free bytes at the last check. `None` before the first one.
    pub(in crate::store) fn last_free(&self) -> Option<u64> {
        let last = self.last.lock();
        last.checked_at.map(|_| last.free)
    }

    pub(in crate::store) fn blocks_advances(&self) -> bool {
        self.exhaustion.lock().is_some()
    }

    pub(in crate::store) fn set_exhaustion(&self, cause: Option<HoldError>) {
        *self.exhaustion.lock() = cause;
    }

    /// Whether holds are accepted, and `bytes` more would stay above the threshold.
    pub(in crate::store) fn has_room_for(&self, bytes: u64) -> bool {
        let last = self.last.lock();
        let fits = bytes == 0 || last.free >= self.min_free.saturating_add(bytes);
        fits && !last.low && !self.blocks_advances()
    }

    /// Returns the rejection for a new hold if free space is low or exhausted.
    pub(in crate::store) fn rejection(&self) -> Option<HoldError> {
        let last = self.last.lock();
        let low = HoldError::LowSpace { free: last.free, min_free: self.min_free };
        last.low.then_some(low).or_else(|| self.exhaustion.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::disk::{DiskOp, Fault};

    /// Reports the free space set by the test. `u64::MAX` injects an error.
    struct FakeFreeSpace(AtomicU64);

    impl Fault for FakeFreeSpace {
        fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
            Ok(())
        }

        fn free(&self, _: u64) -> io::Result<u64> {
            match self.0.load(Ordering::Relaxed) {
                u64::MAX => Err(io::Error::other("statvfs failed")),
                free => Ok(free),
            }
        }
    }

    #[test]
    fn a_large_threshold_has_a_small_margin() {
        let min_free = 100 << 30;
        let fake = Arc::new(FakeFreeSpace(AtomicU64::new(min_free - 1)));
        let space = FreeSpace::new(Disk::new(fake.clone()), "/".into(), min_free, Gauge::default());
        space.check(Duration::ZERO);
        assert!(space.rejection().is_some());
        fake.0.store(min_free + (64 << 20), Ordering::Relaxed);
        space.check(CHECK_INTERVAL);
        assert_eq!(space.rejection(), None);
    }

    #[test]
    fn has_room_only_above_the_threshold_and_while_segments_can_be_allocated() {
        let fake = Arc::new(FakeFreeSpace(AtomicU64::new(2_000)));
        let space = FreeSpace::new(Disk::new(fake), "/".into(), 1_600, Gauge::default());
        space.check(Duration::ZERO);
        assert_eq!([400, 401].map(|bytes| space.has_room_for(bytes)), [true, false]);
        let full = Some(HoldError::NoSpace("disk full".to_owned()));
        space.set_exhaustion(full.clone());
        assert_eq!((space.has_room_for(0), space.rejection()), (false, full));
    }

    #[test]
    fn rejects_holds_below_min_free_with_hysteresis() {
        let fake = Arc::new(FakeFreeSpace(AtomicU64::new(1_600)));
        let (disk, gauge) = (Disk::new(fake.clone()), Gauge::default());
        let space = FreeSpace::new(disk, "/".into(), 1_600, gauge.clone());
        let mut second = 0;
        let mut at = |free| {
            fake.0.store(free, Ordering::Relaxed);
            second += 1;
            // Within the check interval, so this has no effect.
            space.check(Duration::from_millis(second * 1_000 - 1));
            space.check(Duration::from_secs(second));
            space.rejection()
        };
        assert_eq!(at(1_600), None);
        assert_eq!(at(1_599), Some(HoldError::LowSpace { free: 1_599, min_free: 1_600 }));
        assert_eq!(at(1_699), Some(HoldError::LowSpace { free: 1_699, min_free: 1_600 }));
        assert_eq!(at(1_700), None);
        assert_eq!(at(1_600), None);
        assert_eq!(at(0), Some(HoldError::LowSpace { free: 0, min_free: 1_600 }));
        assert_eq!(at(u64::MAX), None, "a failed check must not reject holds");
        assert_eq!(gauge.get(), 0);
    }
}
