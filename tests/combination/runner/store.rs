//! Steps that disturb the proxy's clock, budgets and files, and those that export and import.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;

use super::{POLL_INTERVAL, Runner};
use crate::clock::MINUTE;
use crate::endpoint::{Endpoint, may_have_restored};
use crate::report::Violation;
use crate::scenario::{Completions, Damage, HOUR, Topic};
use crate::timeouts::step::Step;
use crate::timeouts::{FILLER_DELAY_MS, TOPIC, Target};

/// Longer than the proxy waits before it copies far messages to slot files.
const CYCLE_MS: i64 = 16_000;
/// About 40 seconds.
const PATIENT_POLLS: usize = 400;
/// Longer than any delay.
const END_OF_TIME_MS: i64 = FILLER_DELAY_MS + HOUR;

impl Runner<'_> {
    pub(super) fn timeout(&mut self, step: Step) {
        // The workload signs as the publisher, so `--acl probe` may have verified that key.
        self.conditions.publisher_seen = true;
        let endpoint = Endpoint::of(&self.proxy.process);
        let target = Target::new(0, endpoint, &self.ledger.clock);
        self.timeouts.step(&Target { is_patient: self.is_patient(), ..target }, step);
    }

    /// Lets the time of every timeout come, and audits them.
    pub(super) fn finish_timeouts(&mut self) {
        self.move_clock(self.ledger.clock.peak() - self.ledger.clock.now() + END_OF_TIME_MS);
        self.wait_for("all timeouts", |this| {
            let endpoint = Endpoint::of(&this.proxy.process);
            this.timeouts.drain(&Target::new(0, endpoint, &this.ledger.clock))
        });
        let delivered = self.backend.read_topic(TOPIC);
        let report =
            self.timeouts.audit(&delivered, &self.ledger.clock, self.ledger.responses_lost);
        self.report.merge(report);
    }

    fn move_clock(&mut self, by_ms: i64) {
        let clock = self.proxy.clock.as_mut().expect("this step needs `Setup::store`");
        clock.step(&mut self.ledger.clock, by_ms);
        self.trace(format!("  the clock shows {}", self.ledger.clock.now()));
    }

    pub(super) fn step_clock(&mut self, by_ms: i64) {
        self.move_clock(by_ms);
        self.report.count(format!("clock: {} while running", describe_step(by_ms)));
    }

    pub(super) fn restart_with_clock(&mut self, by_ms: i64) {
        self.proxy.process.kill();
        self.move_clock(by_ms);
        self.restart();
        self.report.count(format!("clock: {} across a restart", describe_step(by_ms)));
    }

    /// The near boundary moves at five minutes past every tenth minute.
    pub(super) fn cross_boundary(&mut self) {
        let target_ms = 5 * MINUTE + 30_000;
        self.move_clock((target_ms - self.ledger.clock.now()).rem_euclid(10 * MINUTE));
    }

    /// Polls a condition, and steps the clock each time so that the proxy's periodic work is due.
    fn hurry(&mut self, step_ms: i64, polls: usize, is_done: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..polls {
            self.move_clock(step_ms);
            sleep(POLL_INTERVAL);
            if is_done(self) {
                return true;
            }
        }
        false
    }

    /// Other steps can prevent an event, so giving up is no violation. The required coverage
    /// decides whether it had to occur.
    fn polls(&self, if_impatient: usize) -> usize {
        if self.is_patient() { PATIENT_POLLS } else { if_impatient }
    }

    fn is_patient(&self) -> bool {
        self.setup.store.is_some_and(|store| store.is_patient)
    }

    fn exceeds(&self, metric: &str, value: i64) -> bool {
        self.proxy.metric(metric) > Some(value)
    }

    pub(super) fn checkpoint(&mut self) {
        let metric = "store_checkpoints_total";
        let before = self.proxy.metric(metric).unwrap();
        // Unless something has changed, there is none.
        self.hurry(CYCLE_MS, 3, |this| this.exceeds(metric, before));
        let has_copied = |this: &Self| this.exceeds("store_far_bytes_total", 0);
        if !has_copied(self) {
            self.hurry(CYCLE_MS, self.polls(0), has_copied);
        }
    }

    pub(super) fn await_compaction(&mut self) {
        let has_compacted = |this: &Self| this.exceeds("store_reclaimed_bytes_total", 0);
        // An idle proxy looks for such files only when the near boundary moves.
        if self.hurry(5 * MINUTE, self.polls(30), has_compacted) {
            self.report.count("store: slot file compacted");
        }
    }

    pub(super) fn await_spill(&mut self) {
        if self.hurry(CYCLE_MS, self.polls(30), |this| this.exceeds("store_backlog_lanes", 0)) {
            self.report.count("store: backlog spilled");
        }
    }

    pub(super) fn fill_disk(&mut self) {
        self.proxy.process.settings.min_free = "1TiB".into();
        self.is_disk_full = true;
        self.restart();
        if self.proxy.metric("store_free_bytes") < Some(1 << 40) {
            self.report.count("store: below --min-free");
        }
    }

    pub(super) fn free_disk(&mut self) {
        if std::mem::take(&mut self.is_disk_full) {
            self.proxy.process.settings.min_free = "0B".into();
            self.restart();
        }
    }

    pub(super) fn damage(&mut self, kind: Completions, damage: Damage) {
        let has_files = |this: &Self| !this.far_files(kind.extension()).is_empty();
        if !has_files(self) {
            self.hurry(CYCLE_MS, self.polls(3), has_files);
        }
        self.proxy.process.kill();
        let mut originals = Vec::new();
        for path in self.far_files(kind.extension()) {
            let mut bytes = fs::read(&path).unwrap();
            originals.push((path.clone(), bytes.clone()));
            match (damage, bytes.last_mut()) {
                (Damage::FlipBit, Some(last)) => {
                    *last ^= 1;
                    fs::write(&path, bytes).unwrap();
                }
                _ => fs::remove_file(&path).unwrap(),
            }
            self.trace(format!("  damaged {}", path.display()));
            self.report.count(format!("store: damaged {kind:?}"));
        }
        let log_start = self.proxy.process.log().len();
        self.restart();
        self.restore_set_aside(originals, log_start);
    }

    /// If cancel records have expired while the clock was ahead, a slot cannot be repaired. This
    /// follows the remedy in the log.
    fn restore_set_aside(&mut self, mut originals: Vec<(PathBuf, Vec<u8>)>, log_start: usize) {
        let log = self.proxy.process.log();
        let lines: Vec<_> =
            log[log_start..].lines().filter(|it| it.contains("set aside")).collect();
        originals.retain(|(path, _)| lines.iter().any(|it| it.contains(path.to_str().unwrap())));
        if originals.is_empty() {
            return;
        }
        self.proxy.process.kill();
        for (path, bytes) in originals {
            fs::write(&path, bytes).unwrap();
            self.trace(format!("  restored {}", path.display()));
        }
        self.restart();
    }

    fn far_files(&self, extension: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.proxy.process.settings.data_dir.join("far"));
        let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
    }

    pub(super) fn export(&mut self) {
        let topic = self.scenario.topic_name(Topic::Held, 0);
        let messages = Endpoint::of(&self.proxy.process).export(&topic);
        if !messages.is_empty() {
            self.exports.push(messages);
        }
    }

    /// A cancelled message stays so in the ledger, so the audit finds it if this restores it.
    pub(super) fn import(&mut self, choice: usize) {
        let Some(position) = choice.checked_rem(self.exports.len()) else { return };
        let messages = self.exports[position].clone();
        let results = Endpoint::of(&self.proxy.process).import(&messages);
        for (message, result) in messages.iter().zip(results) {
            self.trace(format!("  {} -> {result}", message.unique_key));
            self.report.count(format!("imports: {result}"));
            let peak = self.ledger.clock.peak();
            let entry = self.ledger.by_key(&message.unique_key);
            if !entry.is_pending(peak) && may_have_restored(&result) {
                entry.record_import(message.due_ms);
            } else if result == "held" {
                self.report.add(Violation::Duplicate, format!("{entry}: pending, but imported"));
            }
        }
    }
}

fn describe_step(by_ms: i64) -> String {
    let unit = if by_ms.abs() < HOUR { "minutes" } else { "hours" };
    let direction = if by_ms < 0 { "back" } else { "forward" };
    format!("{unit} {direction}")
}
