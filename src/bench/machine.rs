//! Describes the machine that the benchmark runs on.

use std::fs;
use std::path::Path;
use std::thread::{available_parallelism, sleep};
use std::time::Duration;

use serde_json::{Value, json};

use crate::clock::{Clock, SystemClock};

/// How long the background CPU load is sampled before the benchmark.
const LOAD_SAMPLE_DURATION: Duration = Duration::from_secs(1);
/// A higher fraction of background CPU load causes a warning.
const MAX_BACKGROUND_LOAD: f64 = 0.1;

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
        "busy_before": sample_cpu_load(),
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

/// Returns a warning if the background load is high enough to distort the results.
pub(super) fn load_warning(machine: &Value) -> Option<String> {
    let busy = machine["busy_before"].as_f64().filter(|busy| *busy > MAX_BACKGROUND_LOAD)? * 100.0;
    Some(format!(
        "the CPU was {busy:.0} % busy before the benchmark, so the results are unreliable"
    ))
}

/// Samples the fraction of CPU time that is not idle, including I/O wait and steal time.
fn sample_cpu_load() -> Option<f64> {
    let (idle, total) = cpu_times()?;
    sleep(LOAD_SAMPLE_DURATION);
    let (idle_after, total_after) = cpu_times()?;
    let elapsed_ticks = total_after.saturating_sub(total).max(1);
    Some(1.0 - idle_after.saturating_sub(idle) as f64 / elapsed_ticks as f64)
}

/// Returns the idle and total ticks of all cores.
fn cpu_times() -> Option<(u64, u64)> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let ticks = text.lines().next()?.split_whitespace().skip(1);
    // Skip the guest columns, which are already included in user and nice.
    let ticks: Vec<u64> = ticks.take(8).filter_map(|count| count.parse().ok()).collect();
    Some((*ticks.get(3)?, ticks.iter().sum()))
}
