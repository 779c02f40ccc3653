//! The wall clock of a proxy's machine, which a test can step. Brokers and traces keep real time.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::child_guard::now_ms;
use crate::process::Settings;

pub const MINUTE: i64 = 60_000;
/// Midnight UTC on 2030-01-01. A fixed date gives a seed the same slots in every run.
const FIRST_DAY_MS: i64 = 1_893_456_000_000;
/// The size of `struct clock_file` in `clock/preload.c`.
const FILE_BYTES: u64 = 8 + 256 * 8;

/// What a proxy's clock has shown. By default that is the real time.
#[derive(Debug, Clone, Default)]
pub struct Timeline {
    earlier: Vec<Period>,
    current: Period,
}

/// The real times between which the clock had an offset. Neighbours overlap by the duration of the
/// step between them.
#[derive(Debug, Clone, Copy)]
struct Period {
    start_ms: i64,
    end_ms: i64,
    offset_ms: i64,
}

impl Default for Period {
    fn default() -> Self {
        Self { start_ms: 0, end_ms: i64::MAX, offset_ms: 0 }
    }
}

impl Timeline {
    pub fn now(&self) -> i64 {
        now_ms() + self.current.offset_ms
    }

    /// The highest reading so far. A message that is due later has never been due.
    pub fn peak(&self) -> i64 {
        self.peak_between(0, now_ms())
    }

    /// A cancel of a message that is due later is certain. After a crash, the proxy knows the peak
    /// only up to its next heartbeat, which matters once the clock is behind that.
    pub fn attempt_bound(&self) -> i64 {
        const HEARTBEAT_LEAD_MS: i64 = 20_000;
        self.peak() + if self.was_set_back() { HEARTBEAT_LEAD_MS } else { 0 }
    }

    /// The highest reading between two real times.
    pub fn peak_between(&self, from_ms: i64, to_ms: i64) -> i64 {
        let periods = self.earlier.iter().chain([&self.current]);
        let overlapping = periods
            .filter(|period| period.start_ms <= to_ms && from_ms.min(to_ms) <= period.end_ms);
        overlapping.map(|period| period.end_ms.min(to_ms) + period.offset_ms).max().unwrap()
    }

    pub fn was_set_back(&self) -> bool {
        let periods = self.earlier.iter().chain([&self.current]);
        !periods.map(|period| period.offset_ms).is_sorted()
    }

    /// Records a step that took effect between two real times.
    pub fn record_step(&mut self, by_ms: i64, started_ms: i64, finished_ms: i64) {
        self.earlier.push(Period { end_ms: finished_ms, ..self.current });
        self.current.start_ms = started_ms;
        self.current.offset_ms += by_ms;
    }
}

/// Controls the clock of every process that is started with the settings it was installed in.
pub struct Clock {
    file: File,
    index: u8,
}

impl Clock {
    /// The clock starts at this time of day. The proxy follows it, although the brokers do not.
    pub fn install(settings: &mut Settings, time_of_day_ms: i64) -> (Self, Timeline) {
        settings.env.push(("ROCKETMQ_TIMER_PROXY_TRUST_CLOCK", "true".into()));
        Self::install_with_offset(settings, FIRST_DAY_MS + time_of_day_ms - now_ms())
    }

    /// The clock starts at the real time, and the proxy compares it with the brokers' clocks.
    pub fn install_checked(settings: &mut Settings) -> (Self, Timeline) {
        Self::install_with_offset(settings, 0)
    }

    fn install_with_offset(settings: &mut Settings, offset_ms: i64) -> (Self, Timeline) {
        static LIBRARY: LazyLock<PathBuf> = LazyLock::new(compile_library);
        let path = settings.data_dir.with_file_name("clock");
        let file = File::create(&path).unwrap();
        file.set_len(FILE_BYTES).unwrap();
        settings.env.push(("LD_PRELOAD", LIBRARY.clone().into()));
        settings.env.push(("TEST_CLOCK_FILE", path.into()));
        let mut clock = Self { file, index: 0 };
        clock.publish(offset_ms);
        let current = Period { offset_ms, ..Period::default() };
        (clock, Timeline { earlier: Vec::new(), current })
    }

    pub fn step(&mut self, timeline: &mut Timeline, by_ms: i64) {
        let started_ms = now_ms();
        self.publish(timeline.current.offset_ms + by_ms);
        timeline.record_step(by_ms, started_ms, now_ms());
    }

    fn publish(&mut self, offset_ms: i64) {
        self.index = self.index.wrapping_add(1);
        let position = 8 + u64::from(self.index) * 8;
        self.file.write_all_at(&offset_ms.to_ne_bytes(), position).unwrap();
        self.file.write_all_at(&[self.index], 0).unwrap();
    }
}

/// Uses the C compiler that linking the tests needs anyway.
fn compile_library() -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/clock/preload.c");
    let test_binary = std::env::current_exe().unwrap();
    let dir = test_binary.parent().unwrap();
    // Another run of the tests may be using the library, so it is replaced atomically.
    let output = tempfile::NamedTempFile::new_in(dir).unwrap();
    let mut command = Command::new("cc");
    command.args(["-shared", "-fPIC", "-O1", "-pthread", source, "-ldl", "-o"]).arg(output.path());
    assert!(command.status().expect("a C compiler named cc").success(), "{command:?} failed");
    let library = dir.join("test-clock.so");
    output.persist(&library).unwrap();
    library
}
