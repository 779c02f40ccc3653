//! The watermark of free space. Below it holds are refused: what has been accepted needs room to be
//! moved and to end, and a disk that is full to the last byte is nobody's friend.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::gauge::Gauge;

use super::error::HoldError;
use super::options::Options;
use crate::disk::Disk;
use crate::metrics::Metrics;

/// The file system is asked this often at most, and only while there is work: in between no more
/// than some segments' worth can be accepted.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Holds are accepted again with this part of the limit on top, so that they do not flicker.
const MORE_TO_RESUME: u64 = 16;

/// What is known of the free space of the data directory's file system.
pub(super) struct Space {
    disk: Disk,
    dir: PathBuf,
    min_free: u64,
    gauge: Gauge,
    last: Mutex<Last>,
}

#[derive(Default)]
struct Last {
    asked: Option<Duration>,
    free: u64,
    low: bool,
}

impl Space {
    /// That of a store with these options.
    pub(super) fn of(options: &Options, disk: Disk, metrics: &Metrics) -> Self {
        Self::new(disk, options.dir.clone(), options.min_free, metrics.store_free_bytes.clone())
    }

    /// With `min_free` bytes as the watermark; 0: none.
    pub(super) fn new(disk: Disk, dir: PathBuf, min_free: u64, gauge: Gauge) -> Self {
        Self { disk, dir, min_free, gauge, last: Mutex::default() }
    }

    /// Looks again if it is time to, by the monotonic clock.
    pub(super) fn look(&self, now: Duration) {
        let mut last = self.last();
        if last.asked.is_some_and(|asked| now.saturating_sub(asked) < ASK_EVERY) {
            return;
        }
        last.asked = Some(now);
        match self.disk.free(&self.dir) {
            Ok(free) => {
                last.free = free;
                self.gauge.set(i64::try_from(free).unwrap_or(i64::MAX));
                let resumed = self.min_free.saturating_add(self.min_free / MORE_TO_RESUME);
                last.low = free < if last.low { resumed } else { self.min_free };
            }
            // What cannot be known refuses nothing: a disk that is really full still does.
            Err(err) => {
                tracing::warn!(dir = %self.dir.display(), %err, "cannot tell the free space");
                last.low = false;
            }
        }
    }

    /// Why nothing is accepted, if that is so.
    pub(super) fn refusal(&self) -> Option<HoldError> {
        let last = self.last();
        last.low.then_some(HoldError::LowSpace { free: last.free, min_free: self.min_free })
    }

    fn last(&self) -> MutexGuard<'_, Last> {
        self.last.lock()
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

    /// A file system with as much room as a test says; `u64::MAX` stands for no answer.
    struct Room(AtomicU64);

    impl Fault for Room {
        fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
            Ok(())
        }

        fn free(&self, _: u64) -> io::Result<u64> {
            match self.0.load(Ordering::Relaxed) {
                u64::MAX => Err(io::Error::other("no answer")),
                free => Ok(free),
            }
        }
    }

    #[test]
    fn holds_are_refused_below_the_watermark_and_accepted_again_well_above_it() {
        let room = Arc::new(Room(AtomicU64::new(1_600)));
        let (disk, gauge) = (Disk::new(room.clone()), Gauge::default());
        let space = Space::new(disk, "/".into(), 1_600, gauge.clone());
        let mut second = 0;
        let mut at = |free| {
            room.0.store(free, Ordering::Relaxed);
            second += 1;
            // Too early to look again.
            space.look(Duration::from_millis(second * 1_000 - 1));
            space.look(Duration::from_secs(second));
            space.refusal()
        };
        assert_eq!(at(1_600), None);
        assert_eq!(at(1_599), Some(HoldError::LowSpace { free: 1_599, min_free: 1_600 }));
        assert_eq!(at(1_699), Some(HoldError::LowSpace { free: 1_699, min_free: 1_600 }));
        assert_eq!(at(1_700), None);
        assert_eq!(at(1_600), None);
        assert_eq!(at(0), Some(HoldError::LowSpace { free: 0, min_free: 1_600 }));
        assert_eq!(at(u64::MAX), None, "a file system without an answer");
        assert_eq!(gauge.get(), 0);
    }
}
