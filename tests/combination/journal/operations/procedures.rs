//! The steps that the guide gives to an operator.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::claims::rows;
use super::{A, B, Disk, Site};
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::BrokerIndex;
use crate::command::{Output, binary_under_test};
use crate::journal::{NAMES, Side};
use crate::runner::TIMEOUT;

/// Added to the interval of `poll_until`, because a debug build is slow to report its status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a command of the proxy's binary.
pub(super) fn run(arguments: &[&str]) -> Output {
    Output::of(
        Command::new(binary_under_test(crate::BINARY)).args(arguments).arg("--settings=/dev/null"),
    )
}

impl Site {
    /// Runs an admin command.
    pub(super) fn run(&self, at: Side, arguments: &[&str]) -> Output {
        run(&[arguments, &["--admin", &self.group.members[at].endpoint.admin]].concat())
    }

    /// Runs an admin command that must succeed.
    #[track_caller]
    pub(super) fn command(&self, at: Side, arguments: &[&str]) -> String {
        let output = self.run(at, arguments);
        assert!(output.succeeded(), "{arguments:?}: {}{}", output.text(), self.describe());
        output.stdout
    }

    #[track_caller]
    pub(super) fn await_that(&self, what: &str, condition: impl Fn() -> bool) {
        let caller = std::panic::Location::caller();
        let describe = || format!("{what} at {caller}{}", self.describe());
        poll_until(TIMEOUT, describe, || {
            let is_met = condition();
            if !is_met {
                sleep(POLL_INTERVAL);
            }
            is_met.then_some(())
        });
    }

    pub(super) fn has_condition(&self, at: Side, code: &str) -> bool {
        rows(&self.status(at)["conditions"]).any(|it| it["code"] == code)
    }

    /// The rows of `journal`, with those of the peers.
    pub(super) fn queues(&self, at: Side) -> Vec<Value> {
        rows(&self.group.api(at, "GET", "journal", "").json()["journals"]).cloned().collect()
    }

    /// What the proxy `at` reports about one queue, without asking its peers.
    pub(super) fn queue(&self, at: Side, of: Side, broker: &str) -> Value {
        let is_wanted = |it: &Value| it["journal"] == NAMES[of] && it["broker"] == broker;
        self.group.own_queues(at).into_iter().find(is_wanted).unwrap_or_default()
    }

    /// Waits until each running proxy owns its queues, and its standbys are current.
    #[track_caller]
    pub(super) fn await_standbys(&self) {
        // Until a proxy's next poll of the name server, a new broker is not among its work.
        self.await_that("an owner for every queue", || {
            let brokers = self.servers.route();
            let owns_all =
                |at| brokers.keys().all(|broker| self.queue(at, at, broker)["role"] == "owner");
            !brokers.is_empty() && self.group.running().into_iter().all(owns_all)
        });
        self.group.settle();
    }

    /// The work that `status` lists at a proxy and its peers. `None` if there is no list.
    fn unfinished(&self, at: Side) -> Option<Vec<(Value, Value)>> {
        let status = self.group.api(at, "GET", "status", "").json();
        let name = |it: &Value| (it["work"].clone(), it["subject"].clone());
        Some(status["unfinished"].as_array()?.iter().map(name).collect())
    }

    /// Waits until `at` owns every queue of the journal of `of`.
    #[track_caller]
    pub(super) fn await_takeover(&self, at: Side, of: Side) {
        let owns = |broker: &String| self.queue(at, of, broker)["role"] == "owner";
        self.await_that("a takeover", || self.servers.route().keys().all(owns));
    }

    pub(super) fn is_ready(&self, at: Side) -> bool {
        self.group.members[at].endpoint.readiness().is_some_and(|it| it.status == 200)
    }

    /// Makes the proxies each other's peers and standbys, from their next start on.
    pub(super) fn set_members(&mut self, sides: &[Side]) {
        let names = sides.iter().map(|it| NAMES[*it]).collect::<Vec<_>>().join(",");
        for side in sides {
            let others = sides.iter().filter(|it| *it != side);
            let peers: Vec<_> = others.map(|it| &*self.group.members[*it].endpoint.admin).collect();
            self.group.set_flag(*side, "--peers", &peers.join(","));
            self.group.set_flag(*side, "--standby-for", &names);
        }
    }

    /// A graceful shutdown. Returns once the proxies have exited.
    pub(super) fn stop(&mut self, sides: &[Side], disk: Disk) {
        sides.iter().for_each(|side| self.group.process(*side).terminate());
        sides.iter().for_each(|side| self.await_exit(*side, disk));
    }

    pub(super) fn await_exit(&mut self, side: Side, disk: Disk) {
        let mut process = self.group.members[side].process.take().expect("the proxy is running");
        let status = process.exit_within(TIMEOUT);
        assert!(status.success(), "{status}");
        match disk {
            // It may have a commit that it has not journaled.
            Disk::Kept => self.group.may_repeat_commits = true,
            Disk::Empty => fs::remove_dir_all(self.group.data_dir(side)).unwrap(),
        }
    }

    /// With disks, it waits as the upgrade guide says. Without, it waits only for `/ready`, as
    /// Kubernetes does.
    pub(super) fn roll(&mut self, disk: Disk) {
        for side in [B, A] {
            self.group.settle();
            let earlier = self.unfinished(side).unwrap_or_default();
            self.stop(&[side], disk);
            self.group.start_unsettled(side);
            match disk {
                Disk::Kept => self.await_that("the end of the unfinished work", || {
                    let is_earlier = |work: &(Value, Value)| earlier.contains(work);
                    self.unfinished(side).is_some_and(|all| all.iter().all(is_earlier))
                }),
                Disk::Empty => self.await_that("readiness", || self.is_ready(side)),
            }
        }
        self.await_standbys();
    }

    /// Stops the pair at once, so that the messages come from the disks or the journals alone.
    pub(super) fn restart_both(&mut self, disk: Disk) {
        self.stop(&[A, B], disk);
        self.start_pair();
    }

    /// A delivery that a stopping broker does not confirm is repeated.
    pub(super) fn stop_broker(&mut self, id: BrokerIndex) {
        let start_ms = now_ms();
        self.servers.stop_broker(id);
        self.group.note_fault(start_ms);
    }

    /// `change` runs while the broker is down.
    pub(super) fn restart_broker(&mut self, id: BrokerIndex, change: impl FnOnce(&mut Self)) {
        self.stop_broker(id);
        change(self);
        self.servers.start_brokers(&[id]);
        self.await_standbys();
    }
}
