//! Describes the machine that the benchmark runs on.

use std::fs;
use std::path::Path;
use std::thread::{available_parallelism, sleep};
use std::time::Duration;

use serde_json::{Value, json};

use crate::clock::{Clock, SystemClock};

/// How long the background CPU load is sampled before the benchmark.
const LOAD_SAMPLE_DURATION: Duration = Duration::from_secs(1);
/// Columns of `/proc/stat`.
const IDLE: usize = 3;
pub(super) const STOLEN: usize = 7;

/// Returns the CPU model, core count, memory, kernel version and background load.
pub(super) fn describe(data_dir: &Path) -> Value {
    let field = |file: &str, name: &str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
        line.split_once(':').map_or_else(String::new, |(_, value)| value.trim().to_owned())
    };
    let kib = field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0_u64);
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    json!({
        "cpu": field("/proc/cpuinfo", "model name"),
        "cores": available_parallelism().map_or(0, usize::from),
        "memory_mib": kib >> 10,
        "kernel": kernel.trim(),
        "busy_before": 1.0 - cpu_share(IDLE, || sleep(LOAD_SAMPLE_DURATION)).1,
        "load_before": load.split(' ').next().and_then(|load| load.parse::<f64>().ok()),
        "data_dir": data_dir.display().to_string(),
        "at_ms": SystemClock::new().wall_ms(),
    })
}

/// Formats the result of [`describe`] as one line.
pub(super) fn summary_line(machine: &Value) -> String {
    let [cpu, cores, kernel, busy] =
        ["cpu", "cores", "kernel", "busy_before"].map(|name| &machine[name]);
    let cpu = cpu.as_str().filter(|cpu| !cpu.is_empty()).unwrap_or("unknown processor");
    let kernel = kernel.as_str().unwrap_or_default();
    let busy = busy.as_f64().unwrap_or_default() * 100.0;
    format!("{cpu}, {cores} cores, Linux {kernel}, background load {busy:.0} %")
}

/// Also returns the fraction of all cores' time that went to one column of `/proc/stat` meanwhile.
pub(super) fn cpu_share<T>(column: usize, work: impl FnOnce() -> T) -> (T, f64) {
    let read = || {
        let text = fs::read_to_string("/proc/stat").unwrap_or_default();
        // The guest columns are already included in user and nice.
        let ticks: Vec<f64> =
            text.split_whitespace().skip(1).take(8).flat_map(str::parse).collect();
        (ticks.get(column).copied().unwrap_or(f64::NAN), ticks.iter().sum::<f64>())
    };
    let (before, result, after) = (read(), work(), read());
    (result, (after.0 - before.0) / (after.1 - before.1))
}
