//! Measures what the proxies use in each phase, and formats the table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::clients::Latencies;
use super::cluster::StubCluster;
use crate::journal::NAMES;

/// The unit of CPU times in /proc.
const TICK_MS: f64 = 10.0;
const THREAD_SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Values by the label of their row.
type Figures = BTreeMap<String, f64>;

pub(super) struct Phase {
    pub(super) name: &'static str,
    pub(super) failures: usize,
    figures: Figures,
}

pub(super) struct Meter<'a> {
    cluster: &'a StubCluster,
    pids: [u32; 2],
    /// How much each counter grew in a second of the last idle phase.
    idle_rates: Figures,
    pub(super) phases: Vec<Phase>,
}

struct Interval {
    seconds: f64,
    /// How much each counter has grown.
    growth: Figures,
    gauges: Figures,
}

impl<'a> Meter<'a> {
    pub(super) fn new(cluster: &'a StubCluster, pids: [u32; 2]) -> Self {
        Self { cluster, pids, idle_rates: Figures::new(), phases: Vec::new() }
    }

    pub(super) fn idle(&mut self, name: &'static str, wait: impl FnOnce()) {
        let Interval { seconds, growth, gauges: mut figures } = self.observe(wait);
        self.idle_rates.clear();
        for (label, amount) in growth {
            figures.insert(format!("per second: {label}"), amount / seconds);
            self.idle_rates.insert(label, amount / seconds);
        }
        self.phases.push(Phase { name, failures: 0, figures });
    }

    /// Reports the cost of a client's request, beyond what idle proxies use in the same time.
    pub(super) fn load(&mut self, name: &'static str, work: impl FnOnce() -> Latencies) {
        let mut latencies = Latencies::new();
        let Interval { seconds, growth, gauges: mut figures } = self.observe(|| latencies = work());
        let requests = latencies.len() as f64;
        for (label, amount) in growth {
            let idle = self.idle_rates.get(&label).map_or(0.0, |rate| rate * seconds);
            figures.insert(format!("per request: {label}"), (amount - idle) / requests);
        }
        let failures = latencies.iter().filter(|it| it.is_none()).count();
        let slowest = latencies.into_iter().flatten().max().unwrap_or_default();
        figures.insert("client requests".into(), requests);
        figures.insert("client requests, failed".into(), failures as f64);
        figures.insert("client requests, slowest in ms".into(), slowest.as_millis() as f64);
        figures.insert("duration in s".into(), seconds);
        self.phases.push(Phase { name, failures, figures });
    }

    fn observe(&self, work: impl FnOnce()) -> Interval {
        let pids = self.pids;
        let (running, stopped) = channel::<()>();
        // Threads for blocking work may have ended by the end of the phase.
        let sampler = std::thread::spawn(move || {
            let mut peaks = [0.0_f64; 2];
            loop {
                for (peak, pid) in peaks.iter_mut().zip(pids) {
                    *peak = peak.max(proc_field(pid, "status", "Threads:"));
                }
                if stopped.recv_timeout(THREAD_SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return peaks;
                }
            }
        });
        let before = self.counters();
        let started = Instant::now();
        work();
        let seconds = started.elapsed().as_secs_f64();
        let mut growth = self.counters();
        drop(running);
        for (label, amount) in &mut growth {
            *amount -= before.get(label).copied().unwrap_or(0.0);
        }

        let mut gauges = Figures::new();
        for ((name, pid), threads) in NAMES.into_iter().zip(pids).zip(sampler.join().unwrap()) {
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
            let resident_mib = proc_field(pid, "status", "VmRSS:") / 1024.0;
            gauges.insert(format!("descriptors, proxy {name}"), descriptors as f64);
            gauges.insert(format!("memory (RSS) in MiB, proxy {name}"), resident_mib.round());
            gauges.insert(format!("most threads, proxy {name}"), threads);
        }
        Interval { seconds, growth, gauges }
    }

    fn counters(&self) -> Figures {
        let mut counters = Figures::new();
        for (name, pid) in NAMES.into_iter().zip(self.pids) {
            let written_kib = proc_field(pid, "io", "write_bytes:") / 1024.0;
            counters.insert(format!("CPU in ms, proxy {name}"), cpu_ms(pid));
            counters.insert(format!("disk writes in KiB, proxy {name}"), written_kib);
        }
        for ((server, code), count) in self.cluster.request_counts() {
            counters.insert(format!("upstream code {code} to {server:?}"), count as f64);
        }
        counters
    }
}

fn proc_field(pid: u32, file: &str, name: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let rest = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

fn cpu_ms(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // The command's name may contain spaces. `utime` and `stime` are the 12th and 13th after it.
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let ticks = fields.split_whitespace().skip(11).take(2).map(|it| it.parse::<f64>().unwrap());
    ticks.sum::<f64>() * TICK_MS
}

/// A Markdown table with a column for each size. It leaves out upstream codes that a phase lacks.
pub(super) fn table(titles: &[String; 2], [small, large]: &[Vec<Phase>; 2]) -> String {
    let header = format!("| Phase | Figure | {} | {} |", titles[0], titles[1]);
    let mut lines = vec![header, "|---|---|--:|--:|".to_owned()];
    for (small, large) in small.iter().zip(large) {
        for label in BTreeSet::from_iter(small.figures.keys().chain(large.figures.keys())) {
            let [left, right] = [small, large].map(|phase| {
                let value = phase.figures.get(label).copied().unwrap_or(0.0);
                (value * 1000.0).round() / 1000.0
            });
            if left != 0.0 || right != 0.0 || !label.contains("upstream") {
                lines.push(format!("| {} | {label} | {left} | {right} |", small.name));
            }
        }
    }
    lines.join("\n")
}
