//! Where a slice takes place: somebody who takes delayed sends, and what sees the messages come.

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

/// What tables call the proxy.
pub(super) const PROXY: &str = "proxy";

/// What all parts share.
pub(super) struct Bench {
    pub(super) options: Options,
    pub(super) scratch: Arc<Scratch>,
    pub(super) stub: Stub,
    /// This program.
    pub(super) binary: PathBuf,
    /// What was made on targets, by their names.
    pub(super) topics: Mutex<Vec<(String, Topic)>>,
}

/// Who takes delayed sends.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    /// This program, or another build of it, in front of the stub.
    Build(PathBuf),
    /// A cluster that is there already.
    Target(Target),
}

/// One slice's.
pub(super) struct Stage {
    pub(super) ledger: Arc<Ledger>,
    pub(super) broker: SocketAddr,
    /// The process whose CPU time and memory count.
    process: Option<u32>,
    behind: Behind,
    cpu_us: Option<f64>,
}

enum Behind {
    /// Notes by itself what comes.
    Stub(#[expect(dead_code, reason = "runs until it is dropped")] Proxy),
    Cluster(Topic),
}

impl Bench {
    /// The proxy, behind another build of it if there is one. Those come first that others are compared with.
    pub(super) fn builds(&self) -> Vec<(String, PathBuf)> {
        let other =
            self.options.against.iter().map(|other| ("other build".to_owned(), other.clone()));
        other.chain([(PROXY.to_owned(), self.binary.clone())]).collect()
    }

    /// Everybody that takes delayed sends.
    pub(super) fn subjects(&self) -> Vec<(String, Subject)> {
        let targets = self.options.targets.iter().cloned();
        let targets = targets.map(|target| (target.name.clone(), Subject::Target(target)));
        let builds = self.builds().into_iter().map(|(name, binary)| (name, Subject::Build(binary)));
        targets.chain(builds).collect()
    }

    /// A proxy in front of the stub. Its clock is `ahead` of the machine's.
    pub(super) fn start(
        &self,
        binary: &Path,
        data: &Path,
        ahead: Duration,
    ) -> anyhow::Result<Proxy> {
        Proxy::start(&self.scratch, binary, data, self.stub.address, ahead, &[])
    }

    /// A stage for so many messages: a proxy with nothing in it, or a new topic.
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

    /// A new topic, deleted at the end of the run.
    pub(super) fn topic(&self, target: &Target) -> anyhow::Result<Topic> {
        let topic = Topic::create(target, topic_name())?;
        let mut topics = self.topics.lock();
        topics.push((target.name.clone(), topic.clone()));
        Ok(topic)
    }

    /// Leaves targets as they were, but for what is in their files.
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
                    "topics rocketmq-timer-proxy-bench-... are left on {}: {error:#}",
                    target.name
                );
            }
        }
    }

    /// The stage of a proxy that runs already.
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

/// A topic that nobody has: brokers may keep the files of one that was deleted.
fn topic_name() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let started = SystemClock::new().wall_ms();
    format!("rocketmq-timer-proxy-bench-{started}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Stage {
    /// The load on this stage, of messages with a delay.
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

    /// CPU time counts from here.
    pub(super) fn begin(&mut self) {
        self.cpu_us = self.process.and_then(cpu_us);
    }

    /// Adds the CPU time of each of so many messages since [`Stage::begin`].
    pub(super) fn cpu(&self, sample: Sample, messages: usize) -> Sample {
        let used = self.process.and_then(cpu_us).zip(self.cpu_us).map(|(now, then)| now - then);
        sample.known("cpu_us_per_message", used.map(|used| used / messages.max(1) as f64))
    }

    /// Waits until all accepted messages have come, or until none came for so long. Answers the most
    /// memory that was seen meanwhile, in MiB.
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
