//! Compares what Prometheus and `status` report with the fault.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::deployment::Deployment;
use super::{A, TOPICS};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::endpoint::Endpoint;
use crate::scenario::Kind;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than any `for`, also at the real speed.
const TIMEOUT_SECONDS: u64 = 900;
/// Enough for a new condition to be sampled, scraped and evaluated.
const STABLE_POLLS: usize = 8;

impl Deployment {
    /// Waits for `NAME SEVERITY CODE`. It must be the only new alert, and its code the only cause
    /// in `status`.
    pub(super) fn expect(&mut self, alert: &str) {
        self.expect_alerts(&[alert]);
        self.expect_status(&[alert.split_once(' ').unwrap().1]);
    }

    /// Waits until these have fired, and no other is about to.
    pub(super) fn expect_alerts(&mut self, alerts: &[&str]) {
        self.expected.extend(alerts.iter().map(|&it| it.to_owned()));
        self.expected.sort();
        self.wait_until("the alert", || self.check_fired());
        self.await_absence(r#"ALERTS{alertstate="pending"}"#);
        assert!(self.prometheus().has("ALERTS"), "the alert has ended\n{}", self.describe());
    }

    /// Waits until `status` lists only these causes, each as `SEVERITY CODE`, at every proxy.
    pub(super) fn expect_status(&self, causes: &[&str]) {
        let expected: BTreeSet<_> = causes.iter().map(|&it| it.to_owned()).collect();
        for at in self.running() {
            self.wait_until("status to agree", || {
                causes_in(&self.command(at, &["status"])) == expected
            });
        }
        println!("{}", self.describe());
    }

    /// Waits until nothing is reported, without another alert on the way there.
    pub(super) fn expect_recovery(&self) {
        self.await_absence("ALERTS or rocketmq_timer_proxy:local_cause");
        self.expect_status(&[]);
    }

    /// Waits for the number of pending messages, and then compares that of delivered ones.
    pub(super) fn expect_messages(&self, pending: usize, delivered: usize) {
        let status = || Endpoint::of(self.proxy(A)).api("GET", "status", "").json();
        self.wait_until("the pending messages", || status()["pending"] == pending);
        assert_eq!(TOPICS.iter().flat_map(|it| self.broker.read_topic(it)).count(), delivered);
    }

    /// Starts `a` with a wrong flag. A restart without it must end the alert.
    pub(super) fn expect_only_with_flag(mut self, flag: &str, alert: &str) {
        self.flag(A, flag);
        let mut test = self.single();
        test.expect(alert);
        test.settings[A].flags.pop();
        test.start(A);
        test.expect_recovery();
    }

    /// Waits until messages are late enough for a page, which they must not raise.
    pub(super) fn expect_explained_lateness(&self) {
        self.await_series("rocketmq_timer_proxy_topic_oldest_overdue_seconds > 60");
        self.await_absence(r#"ALERTS{alertstate="pending"}"#);
    }

    /// Waits for a condition that follows from the fault, and must raise no alert of its own.
    pub(super) fn expect_effect(&self, code: &str) {
        self.await_series(&format!(
            r#"rocketmq_timer_proxy_health_condition{{code="{code}", cause!="", severity!="info"}}"#
        ));
        self.await_absence(r#"ALERTS{alertstate="pending"}"#);
    }

    /// Needs no Prometheus.
    pub(super) fn await_status(&self, at: usize, text: &str) {
        let status = || {
            sleep(POLL_INTERVAL);
            self.command(at, &["status"])
        };
        poll_until(timeout(), status, || status().contains(text).then_some(()));
    }

    pub(super) fn await_series(&self, expression: &str) {
        self.wait_until(expression, || self.prometheus().has(expression));
    }

    pub(super) fn await_absence(&self, expression: &str) {
        let mut polls = 0;
        self.wait_until(&format!("the end of {expression}"), || {
            let is_absent = !self.prometheus().has(expression);
            polls = if self.check_fired() && is_absent { polls + 1 } else { 0 };
            polls == STABLE_POLLS
        });
        self.prometheus().assert_no_rule_failed();
    }

    /// Whether all expected alerts have fired. Fails if another has, or one too often.
    fn check_fired(&self) -> bool {
        let fired = self.prometheus().fired();
        let mut expected = self.expected.iter();
        let is_subset = fired.iter().all(|alert| expected.any(|it| it == alert));
        assert!(is_subset, "expected only {:?}\n{}", self.expected, self.describe());
        fired == self.expected
    }

    pub(super) fn wait_until(&self, what: &str, mut is_done: impl FnMut() -> bool) {
        let deadline = Instant::now() + timeout();
        while !is_done() {
            assert!(Instant::now() < deadline, "timed out waiting for {what}\n{}", self.describe());
            if let Some(delay_ms) = self.traffic_delay_ms {
                self.send(A, TOPICS[0], Kind::Single, delay_ms);
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn describe(&self) -> String {
        let history = "max by (instance, code, severity, cause) \
            (count_over_time(rocketmq_timer_proxy_health_condition[1h]))";
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let mut lines = vec![format!("{test}: fired {:?}", self.prometheus().fired())];
        for sample in self.prometheus().query(history) {
            lines.push(format!("in {} scrapes: {:?}", sample.value(), sample.metric));
        }
        lines.extend(self.running().take(1).map(|at| self.command(at, &["status"])));
        lines.join("\n")
    }
}

fn timeout() -> Duration {
    Duration::from_secs(crate::variable("TIMEOUT").unwrap_or(TIMEOUT_SECONDS))
}

fn causes_in(status: &str) -> BTreeSet<String> {
    let heads = status.lines().filter_map(|line| Some(line.split_once(':')?.0));
    let is_cause = |head: &&str| head.starts_with("PAGE ") || head.starts_with("TICKET ");
    heads.filter(is_cause).map(str::to_lowercase).collect()
}
