//! `attempts.json`, and the bounds that follow from it at the next start.
//!
//! The file fills one sector and is overwritten in place, which also works on a full disk.

use std::fs::{OpenOptions, read_dir, read_to_string};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use crate::clock::{Clock, EpochMs, SystemClock, millis, since_boot};
use crate::disk::Disk;
use crate::disk::state_file::{LoadError, Policy, StateFile, encoding};
use crate::store::Lsn;

const FILE_BYTES: usize = 512;
/// The number of periods that fit in the file. Several are needed only while the clock is behind an
/// earlier bound.
const MAX_PERIODS: usize = 3;
/// How far ahead the near boundary can be. A message is attempted only after it has become near,
/// and that takes a write: of its record, or of its slot's index.
pub(super) const NEAR_RANGE_MS: i64 = 15 * 60_000;
/// File times on a network disk come from another clock.
const FILE_TIME_TOLERANCE_MS: i64 = 1_000;

/// The attempt bound of one or more earlier processes. They attempted the records before `log_end`
/// no later than `until_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    /// `None` until a recovery has finished.
    pub(super) log_end: Option<u64>,
    pub(super) until_ms: EpochMs,
}

/// The clocks of a process that has not shut down.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Running {
    boot_id: Option<String>,
    since_boot_ms: i64,
    offset_ms: i64,
    heartbeat_ms: EpochMs,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) earlier: Vec<Period>,
    pub(super) reached_ms: EpochMs,
    pub(super) running: Option<Running>,
    /// The processes that ran before the file existed. Their bound is an estimate.
    pub(super) unrecorded: Option<Period>,
}

pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("attempts.json")
}

/// Returns the newest modification time in the data directory minus the current time. The result is
/// negative unless the clock has been set back. Returns `None` if `attempts.json` exists or the
/// directory is new.
pub(crate) fn last_write_lead_ms(data_dir: &Path) -> Option<i64> {
    if path(data_dir).exists() || !data_dir.join("timerlog").exists() {
        return None;
    }
    let folders = ["", "timerlog", "far", "history"].map(|name| read_dir(data_dir.join(name)));
    let files = folders.into_iter().flatten().flatten().flatten();
    let newest = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max()?;
    let newest_ms = i64::try_from(newest.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    Some(newest_ms.saturating_sub(SystemClock::new().wall_ms()))
}

fn boot_id() -> Option<String> {
    let id = read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().chars().take(36).collect())
}

impl Period {
    pub(super) fn has(&self, lsn: Lsn) -> bool {
        self.log_end.is_none_or(|end| lsn.0 < end)
    }
}

impl Running {
    pub(super) fn new(since_boot_ms: i64, offset_ms: i64, heartbeat_ms: EpochMs) -> Self {
        Self { boot_id: boot_id(), since_boot_ms, offset_ms, heartbeat_ms }
    }

    /// The latest wall time that the process can have seen.
    fn until_ms(&self) -> EpochMs {
        let boot_ms = millis(since_boot());
        let is_same_boot =
            self.boot_id.is_some() && self.boot_id == boot_id() && self.since_boot_ms <= boot_ms;
        if is_same_boot { boot_ms.saturating_add(self.offset_ms) } else { self.heartbeat_ms }
    }
}

impl State {
    pub(super) fn read(
        path: &Path,
        now_ms: EpochMs,
        lead_ms: Option<i64>,
    ) -> Result<Self, LoadError> {
        let file = StateFile::new(Disk::default(), path.to_owned(), Policy::Required);
        let (reached_ms, unrecorded) = match file.load() {
            Ok(Some(state)) => return Ok(state),
            Err(err @ LoadError::Unreadable { .. }) => return Err(err),
            Ok(None) => {
                let until_ms = lead_ms.map(|ms| now_ms.saturating_add(ms + NEAR_RANGE_MS));
                let is_set_back = lead_ms > Some(FILE_TIME_TOLERANCE_MS);
                let reached_ms = until_ms.filter(|_| is_set_back).unwrap_or(now_ms);
                (reached_ms, until_ms.map(|until_ms| Period { log_end: None, until_ms }))
            }
            Err(err) => {
                tracing::error!(%err, "a cancel of a message that is held now will report `maybe`");
                (EpochMs::MAX, None)
            }
        };
        Ok(Self { earlier: Vec::new(), reached_ms, running: None, unrecorded })
    }

    /// The bounds of all processes so far, oldest first.
    pub(super) fn into_periods(self, now_ms: EpochMs) -> Vec<Period> {
        let Self { earlier: mut periods, reached_ms, running, .. } = self;
        // This may be a copy of a directory whose proxy has run until now.
        let until_ms = running.map_or(now_ms, |it| it.until_ms()).max(reached_ms).max(now_ms);
        periods.retain(|period| period.until_ms > until_ms);
        periods.push(Period { log_end: None, until_ms });
        while periods.len() > MAX_PERIODS {
            let oldest = periods.remove(0);
            periods[0].until_ms = periods[0].until_ms.max(oldest.until_ms);
        }
        periods
    }

    pub(super) fn write(self, disk: &Disk, file: &Path) -> io::Result<()> {
        let mut text = encoding::to_line(&self)?;
        text.resize(FILE_BYTES.max(text.len()), b' ');
        let has_same_size = |it: &std::fs::File| {
            it.metadata().is_ok_and(|metadata| metadata.len() == text.len() as u64)
        };
        match OpenOptions::new().write(true).open(file).ok().filter(has_same_size) {
            Some(existing) => {
                disk.write_at(&existing, file, &text, 0)?;
                disk.sync(&existing, file)
            }
            None => disk.replace(file, &text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;
    const HOUR: EpochMs = 3_600_000;

    fn bounds(state: State) -> Vec<(Option<u64>, EpochMs)> {
        state.into_periods(NOW).iter().map(|it| (it.log_end, it.until_ms - NOW)).collect()
    }

    fn crashed(running: Running) -> State {
        let running = Some(running);
        State { earlier: Vec::new(), reached_ms: EpochMs::MIN, running, unrecorded: None }
    }

    #[test]
    fn after_a_crash_the_offset_bounds_the_time_without_any_heartbeat() {
        let before_ms = millis(since_boot());
        let periods = bounds(crashed(Running::new(0, NOW + HOUR - before_ms, NOW - HOUR)));
        let elapsed_ms = millis(since_boot()) - before_ms;
        assert!((HOUR..=HOUR + elapsed_ms).contains(&periods[0].1), "{periods:?}");
    }

    #[test]
    fn after_a_reboot_the_heartbeat_bounds_the_time() {
        for (heartbeat_ms, expected_ms) in [(NOW + HOUR, HOUR), (NOW - HOUR, 0)] {
            let running = Running::new(0, NOW + 9 * HOUR, heartbeat_ms);
            let rebooted = Running { boot_id: Some("another".into()), ..running };
            assert_eq!(bounds(crashed(rebooted)), [(None, expected_ms)]);
        }
    }

    #[test]
    fn an_earlier_bound_remains_for_its_records_until_the_clock_passes_it() {
        let period = |(end, ahead_ms)| Period { log_end: Some(end), until_ms: NOW + ahead_ms };
        let earlier = [(10, 50), (20, 40), (30, 30), (40, 20), (50, 5)].map(period).into();
        let state = State { earlier, reached_ms: NOW + 10, running: None, unrecorded: None };
        assert_eq!(bounds(state), [(Some(30), 50), (Some(40), 20), (None, 10)]);
    }

    #[test]
    fn the_largest_state_fits_a_sector_and_a_corrupt_one_bounds_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = path(dir.path());
        let period = Period { log_end: Some(u64::MAX), until_ms: EpochMs::MAX };
        for reached_ms in [EpochMs::MIN, 7] {
            let running = Some(Running::new(i64::MAX, i64::MIN, i64::MIN));
            let earlier = vec![period; MAX_PERIODS];
            State { earlier, reached_ms, running, unrecorded: Some(period) }
                .write(&Disk::default(), &file)
                .unwrap();
            assert_eq!(file.metadata().unwrap().len(), FILE_BYTES as u64);
            assert_eq!(State::read(&file, NOW, None).unwrap().reached_ms, reached_ms);
        }
        std::fs::write(&file, "{").unwrap();
        assert_eq!(State::read(&file, NOW, None).unwrap().reached_ms, EpochMs::MAX);
    }

    #[test]
    fn without_the_file_the_last_write_bounds_what_was_near() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(last_write_lead_ms(dir.path()), None);
        std::fs::create_dir(dir.path().join("timerlog")).unwrap();
        let log = std::fs::File::open(dir.path().join("timerlog")).unwrap();
        let written = log.metadata().unwrap().modified().unwrap();
        let minute = std::time::Duration::from_secs(60);
        for (modified, reached, estimated) in [
            (written - 60 * minute, 0, -45),
            (written - 5 * minute, 0, 10),
            (written + 60 * minute, 75, 75),
        ] {
            log.set_modified(modified).unwrap();
            let state =
                State::read(&path(dir.path()), NOW, last_write_lead_ms(dir.path())).unwrap();
            let minutes = |at_ms: EpochMs| (at_ms - NOW + 30_000).div_euclid(60_000);
            assert_eq!(minutes(state.reached_ms), reached);
            assert_eq!(minutes(state.unrecorded.unwrap().until_ms), estimated);
        }
    }
}
