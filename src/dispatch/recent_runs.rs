//! Keeps a new registration from repeating an occurrence of the series that it replaces.
//!
//! The new series is held back until the old one is withdrawn. Each withdrawal reports the runs
//! that its proxy has seen. If they are lost, the occurrence is sent twice, with the same key.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::since_boot;
use crate::domain::runs::RunHistory;
use crate::domain::stamp::Stamp;
use crate::intercept::schedule::name_hash;
use crate::store::Hold;
use crate::util::slowdown::RequestTimeout;

/// Longer than a registration takes.
const GENERATION_PERIOD: RequestTimeout = RequestTimeout::from_millis(5_000);
const MAX_GENERATION_NAMES: usize = 50_000;

/// A name is identified by its [`name_hash`].
#[derive(Default)]
pub(crate) struct RecentRuns {
    generations: Mutex<Generations>,
    held_back: Mutex<BTreeSet<(u64, Stamp)>>,
}

#[derive(Default)]
struct Generations {
    started: Duration,
    current: HashMap<u64, RunHistory>,
    previous: HashMap<u64, RunHistory>,
}

/// The series sends nothing while this exists.
pub(crate) struct HeldBack<'a> {
    runs: &'a RecentRuns,
    key: (u64, Stamp),
}

pub(crate) fn name_of(series: &Hold) -> u64 {
    name_hash(series.name().unwrap_or_default(), &series.lane.topic)
}

impl RecentRuns {
    pub(crate) fn get(&self, name: u64) -> RunHistory {
        let mut all = self.generations.lock();
        all.rotate();
        all.current.get(&name).or(all.previous.get(&name)).cloned().unwrap_or_default()
    }

    pub(crate) fn record(&self, name: u64, mut history: RunHistory) {
        let mut all = self.generations.lock();
        all.rotate();
        history.include(all.previous.remove(&name).unwrap_or_default());
        all.current.entry(name).or_default().include(history);
    }

    /// Call it before the series is passed to the store.
    pub(crate) fn hold_back(&self, series: &Hold) -> HeldBack<'_> {
        let key = (name_of(series), series.stamp());
        self.held_back.lock().insert(key);
        HeldBack { runs: self, key }
    }

    pub(super) fn is_held_back(&self, series: &Hold) -> bool {
        self.held_back.lock().contains(&(name_of(series), series.stamp()))
    }
}

impl Generations {
    fn rotate(&mut self) {
        let now = since_boot();
        if now >= self.started + GENERATION_PERIOD.get()
            || self.current.len() >= MAX_GENERATION_NAMES
        {
            self.previous = std::mem::take(&mut self.current);
            self.started = now;
        }
    }
}

impl Drop for HeldBack<'_> {
    fn drop(&mut self) {
        self.runs.held_back.lock().remove(&self.key);
    }
}
