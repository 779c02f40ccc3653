//! The test environment: the system under test, and the stub or topic where messages arrive.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::cleanup::Scratch;
use super::cluster::{self, Topic};
use super::ledger::Ledger;
use super::load_generator::Load;
use super::options::{Options, Target};
use super::process::{Proxy, cpu_us, memory_mib};
use super::report::Sample;
use super::stub_broker::Stub;
use crate::clock::{Clock, SystemClock};

/// The proxy's name in reports.
pub(super) const PROXY: &str = "proxy";

/// State shared by all scenarios.
pub(super) struct Bench {
    pub(super) options: Options,
    pub(super) scratch: Arc<Scratch>,
    pub(super) stub: Stub,
    /// The path of the current executable.
    pub(super) binary: PathBuf,
    /// The topics created so far, each with the name of its target.
    pub(super) topics: Mutex<Vec<(String, Topic)>>,
}

/// A system under test that accepts delayed sends.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    /// A proxy binary, run in front of the stub broker.
    Build(PathBuf),
    /// An existing cluster.
    Target(Target),
}

/// The environment of one slice.
pub(super) struct Stage {
    pub(super) ledger: Arc<Ledger>,
    pub(super) broker: SocketAddr,
    /// The process whose CPU time and memory are measured.
    process: Option<u32>,
    behind: Behind,
    cpu_us: Option<f64>,
}

enum Behind {
    /// A proxy in front of the stub broker, which records arrivals itself.
    Stub(#[expect(dead_code, reason = "keeps the proxy running until dropped")] Proxy),
    Cluster(Topic),
}

impl Bench {
    /// The proxy binaries to measure. `--against` comes first, because the first is the baseline.
    pub(super) fn builds(&self) -> Vec<(String, PathBuf)> {
        let other =
            self.options.against.iter().map(|other| ("other build".to_owned(), other.clone()));
        other.chain([(PROXY.to_owned(), self.binary.clone())]).collect()
    }

    /// All targets, followed by all proxy binaries.
    pub(super) fn subjects(&self) -> Vec<(String, Subject)> {
        let targets = self.options.targets.iter().cloned();
        let targets = targets.map(|target| (target.name.clone(), Subject::Target(target)));
        let builds = self.builds().into_iter().map(|(name, binary)| (name, Subject::Build(binary)));
        targets.chain(builds).collect()
    }

    /// Starts a proxy in front of the stub broker, with its clock set `ahead`.
    pub(super) fn start(
        &self,
        binary: &Path,
        data: &Path,
        ahead: Duration,
    ) -> anyhow::Result<Proxy> {
        Proxy::start(&self.scratch, binary, data, self.stub.address, ahead, &[])
    }

    /// Sets up an empty proxy or a new topic, with a ledger for `messages` messages.
    pub(super) fn stage(&self, subject: &Subject, messages: usize) -> anyhow::Result<Stage> {
        match subject {
            Subject::Build(binary) => {
                let proxy = self.start(binary, &self.scratch.dir("data")?, Duration::ZERO)?;
                Ok(self.before_stub(proxy, Arc::new(Ledger::new(messages))))
            }
            Subject::Target(target) => {
                let topic = self.topic(target)?;
                Ok(Stage {
                    ledger: Arc::new(Ledger::new(messages)),
                    broker: topic.broker,
                    process: target.process,
                    behind: Behind::Cluster(topic),
                    cpu_us: None,
                })
            }
        }
    }

    /// Creates a topic that is deleted at the end of the benchmark.
    pub(super) fn topic(&self, target: &Target) -> anyhow::Result<Topic> {
        let topic = Topic::create(target, topic_name())?;
        let mut topics = self.topics.lock();
        topics.push((target.name.clone(), topic.clone()));
        Ok(topic)
    }

    /// Deletes the topics created on targets. Their messages remain in the brokers' files.
    pub(super) fn delete_topics(&self) {
        let topics = std::mem::take(&mut *self.topics.lock());
        for target in &self.options.targets {
            let made = topics.iter().filter(|(name, _)| *name == target.name);
            let made: Vec<_> = made.map(|(_, topic)| topic.clone()).collect();
            if made.is_empty() {
                continue;
            }
            let deleted =
                Topic::create(target, topic_name()).and_then(|last| cluster::delete(&made, &last));
            if let Err(error) = deleted {
                note!(
                    "cannot delete the topics rocketmq-timer-proxy-bench-* on {}: {error:#}",
                    target.name
                );
            }
        }
    }

    /// Sets up a testbed around a proxy that is already running.
    pub(super) fn before_stub(&self, proxy: Proxy, ledger: Arc<Ledger>) -> Stage {
        self.stub.note_in(&ledger);
        Stage {
            ledger,
            broker: proxy.broker,
            process: Some(proxy.process.id),
            behind: Behind::Stub(proxy),
            cpu_us: None,
        }
    }
}

/// Returns a name that was never used: brokers may keep the files of a deleted topic.
fn topic_name() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let started = SystemClock::new().wall_ms();
    format!("rocketmq-timer-proxy-bench-{started}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Stage {
    /// A workload of delayed messages for this testbed.
    pub(super) fn load(&self, body: usize) -> Load<'_> {
        let topic = match &self.behind {
            Behind::Stub(_) => "bench",
            Behind::Cluster(topic) => &topic.name,
        };
        let (broker, ledger) = (self.broker, &self.ledger);
        Load {
            broker,
            topic,
            body,
            delayed: true,
            encrypted: false,
            ahead: Duration::ZERO,
            first: 0,
            ledger,
        }
    }

    pub(super) fn begin(&mut self) {
        self.cpu_us = self.process.and_then(cpu_us);
    }

    /// Adds the CPU time per message since [`Self::start_cpu_timer`] to `sample`.
    pub(super) fn cpu(&self, sample: Sample, messages: usize) -> Sample {
        let used = self.process.and_then(cpu_us).zip(self.cpu_us).map(|(now, then)| now - then);
        sample.known("cpu_us_per_message", used.map(|used| used / messages.max(1) as f64))
    }

    /// Waits until all accepted messages have arrived, or none has arrived for `idle_timeout`.
    /// Returns the peak memory during the wait, in MiB.
    pub(super) fn await_arrivals(&self, silence: Duration) -> anyhow::Result<Option<f64>> {
        let clock = SystemClock::new();
        let mut most: Option<f64> = None;
        let (mut arrived, mut last) = (0, Duration::ZERO);
        let is_missing_some = |arrived| {
            arrived < self.ledger.accepted_count()
                || matches!(self.behind, Behind::Stub(_)) && self.ledger.missing_count() > 0
        };
        while is_missing_some(arrived) && clock.monotonic() < last + silence {
            let memory = self.process.and_then(memory_mib);
            most = most.into_iter().chain(memory).reduce(f64::max);
            let (now, pause) = match &self.behind {
                Behind::Stub(_) => (self.ledger.arrived_count(), Duration::from_millis(20)),
                Behind::Cluster(topic) => (topic.stored()?, Duration::from_millis(200)),
            };
            if now > arrived {
                (arrived, last) = (now, clock.monotonic());
            }
            thread::sleep(pause);
        }
        if let Behind::Cluster(topic) = &self.behind {
            topic.read(&self.ledger)?;
        }
        Ok(most)
    }
}
