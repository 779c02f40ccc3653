//! Runs the timeout workload at either proxy.

use super::{A, B, Pair, Side};
use crate::backend::Backend;
use crate::endpoint::Endpoint;
use crate::timeouts::step::Step;
use crate::timeouts::{TOPIC, Target};

impl Pair {
    pub(super) fn timeout(&mut self, at: Side, step: Step) {
        self.nodes[at].start();
        let endpoint = Endpoint::of(&self.nodes[at].process);
        self.timeouts.step(&Target::new(at, endpoint, &self.ledger.clock), step);
    }

    /// Has every timeout delivered, and audits them.
    pub(super) fn finish_timeouts(&mut self) {
        for side in [A, B] {
            self.wait_for("all timeouts", |this| {
                let endpoint = Endpoint::of(&this.nodes[side].process);
                this.timeouts.drain(&Target::new(side, endpoint, &this.ledger.clock))
            });
        }
        let delivered = [A, B].map(|side| self.nodes[side].broker.read_topic(TOPIC)).concat();
        let may_repeat = self.nodes.iter().any(|node| !node.crashes.is_empty());
        let report = self.timeouts.audit(&delivered, &self.ledger.clock, may_repeat);
        self.report.merge(report);
    }
}
