//! Checks the target cluster, and starts owners and standbys in front of it.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::POLL_INTERVAL;
use crate::api::journal::{JournalQueue, Journals, Replication, Role};
use crate::bench::admin_client::AdminConn;
use crate::bench::blocking_client::{BlockingConn, find_master};
use crate::bench::cluster::wait_for;
use crate::bench::environment::{BenchContext, Subject, Testbed};
use crate::bench::load_generator::Workload;
use crate::bench::options::{Options, Shape, Target};
use crate::bench::process::ProxyProcess;
use crate::clock::{Clock, SystemClock};
use crate::journal::{BrokerFacts, master_config};
use crate::remoting::code::request::{GET_BROKER_CLUSTER_INFO, GET_BROKER_CONFIG};
use crate::remoting::route::broker_addresses;

const REQUIREMENT: &str = "the journal scenario needs exactly one --target: the name server of a \
    test cluster without ACL that has one SYNC_MASTER broker and its slave. \
    `benches/compare.sh --only journal` starts such a cluster";
const OWNER_DIR: &str = "owner";
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);
/// A wait fails if a queue gains no copies or messages for this long. Messages are counted every 60 s
/// at worst.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the target, or an error that says what kind of cluster is required.
pub(in crate::bench) fn check_target(options: &Options) -> anyhow::Result<&Target> {
    let [target] = &options.targets[..] else { bail!(REQUIREMENT) };
    check_brokers(target).context(REQUIREMENT)?;
    Ok(target)
}

fn check_brokers(target: &Target) -> anyhow::Result<()> {
    let info = BlockingConn::open(target.namesrv)?.request_ok(GET_BROKER_CLUSTER_INFO, &[])?;
    let brokers = broker_addresses(&info.body)?;
    // A proxy creates its journal topic on every master, but topics are deleted only on the first.
    let masters = brokers.keys().filter(|broker| broker.id == 0).count();
    ensure!(masters == 1, "{} has {masters} masters", target.name);
    ensure!(brokers.len() > masters, "{} has no slave", target.name);
    let config =
        BlockingConn::open(find_master(target.namesrv)?)?.request(GET_BROKER_CONFIG, &[])?;
    ensure!(
        BrokerFacts::of(&master_config(&config, false)?).replication != Replication::None,
        "the master of {} does not replicate synchronously",
        target.name
    );
    Ok(())
}

pub(super) struct ReplicatedCluster<'a> {
    pub(super) bench: &'a BenchContext,
    target: &'a Target,
}

/// A running proxy, and the journal that it owns or follows.
pub(super) struct JournalProxy {
    pub(super) proxy: ProxyProcess,
    pub(super) journal: String,
    admin: AdminConn,
}

impl<'a> ReplicatedCluster<'a> {
    /// Waits until the master accepts a send: a slave connects a few seconds after it registers.
    pub(super) fn connect(bench: &'a BenchContext) -> anyhow::Result<Self> {
        let cluster = Self { bench, target: check_target(&bench.options)? };
        let (testbed, name) = (cluster.testbed(1)?, &cluster.target.name);
        let load = Workload { delayed: false, ..testbed.workload(bench.options.body) };
        let what =
            format!("the master of {name} to confirm a send; check that its slave is connected");
        wait_for(&what, REPLICATION_TIMEOUT, || {
            load.run_closed_loop(Shape::ONE_AT_A_TIME, |_| Some(0))?;
            Ok(testbed.ledger.accepted_count() > 0)
        })?;
        Ok(cluster)
    }

    /// A new topic, with a ledger for `messages` messages.
    pub(super) fn testbed(&self, messages: usize) -> anyhow::Result<Testbed> {
        self.bench.testbed(&Subject::Target(self.target.clone()), messages)
    }

    /// Starts a proxy on the emptied scratch directory `dir`.
    pub(super) fn start_proxy(&self, dir: &str, flags: &[&str]) -> anyhow::Result<ProxyProcess> {
        self.start_on(&self.bench.scratch.fresh_dir(dir)?, flags)
    }

    fn start_on(&self, data: &Path, flags: &[&str]) -> anyhow::Result<ProxyProcess> {
        let BenchContext { scratch, binary, .. } = self.bench;
        ProxyProcess::start(scratch, binary, data, self.target.namesrv, Duration::ZERO, flags)
    }

    /// Starts a proxy with a new journal, and waits until it owns it.
    pub(super) fn start_owner(&self) -> anyhow::Result<JournalProxy> {
        let journal = self.bench.reserve_journal(self.target)?;
        self.bench.scratch.fresh_dir(OWNER_DIR)?;
        self.restart_owner(journal)
    }

    /// Starts a proxy on the last owner's directory, and waits until it owns the journal.
    pub(super) fn restart_owner(&self, journal: String) -> anyhow::Result<JournalProxy> {
        let data = self.bench.scratch.dir(OWNER_DIR);
        let proxy = self.start_on(&data, &["--journal", "--name", &journal])?;
        let mut owner = JournalProxy { admin: AdminConn::open(proxy.admin)?, proxy, journal };
        owner.await_queue("the proxy to own its journal", |queue| queue.role == Role::Owner)?;
        Ok(owner)
    }

    /// Starts a standby, and waits until it has reached the end of the owner's journal.
    pub(super) fn start_standby(&self, owner: &JournalProxy) -> anyhow::Result<JournalProxy> {
        let (name, journal) = (self.bench.reserve_journal(self.target)?, owner.journal.clone());
        let flags = ["--journal", "--name", &name, "--standby-for", &journal];
        let proxy = self.start_proxy("standby", &flags)?;
        let mut standby = JournalProxy { admin: AdminConn::open(proxy.admin)?, proxy, journal };
        standby.await_queue("the standby to follow the journal", |queue| {
            queue.role == Role::Standby && queue.lag_ms.is_some()
        })?;
        Ok(standby)
    }
}

impl JournalProxy {
    /// The state of the journal's only queue; the default until the proxy reports it.
    pub(super) fn queue(&mut self) -> anyhow::Result<JournalQueue> {
        let body = self.admin.get("/api/v1/journal")?;
        let Journals { journals } = serde_json::from_slice(&body)?;
        Ok(journals.into_iter().find(|queue| queue.journal == self.journal).unwrap_or_default())
    }

    /// Polls the queue until `reached` is true, and returns that state.
    pub(super) fn await_queue(
        &mut self,
        what: &str,
        reached: impl Fn(&JournalQueue) -> bool,
    ) -> anyhow::Result<JournalQueue> {
        let clock = SystemClock::new();
        let (mut most, mut progressed_at) = ((0, 0), Duration::ZERO);
        loop {
            let queue = self.queue()?;
            if reached(&queue) {
                return Ok(queue);
            }
            if queue.copies > most.0 || queue.messages > most.1 {
                most = (queue.copies.max(most.0), queue.messages.max(most.1));
                progressed_at = clock.monotonic();
            }
            ensure!(
                clock.monotonic() < progressed_at + STALL_TIMEOUT,
                "timed out waiting for {what}: {}",
                serde_json::to_string(&queue)?
            );
            thread::sleep(POLL_INTERVAL);
        }
    }
}
