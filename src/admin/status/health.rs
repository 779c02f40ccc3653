//! Collects the conditions of this proxy, and derives `/ready` from them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use super::broker_conditions::LastOutages;
use super::send_conditions::SendHistory;
use super::{StatusService, broker_conditions, causality, delivery_conditions, team_view};
use crate::admin::readiness::{Latch, Readiness};
use crate::api::series::{SeriesQuery, first_names};
use crate::api::status::{
    Cause, Condition, ConditionCode, ConditionParams, Ready, Severity, Topic, consolidate,
};
use crate::clock::since_boot;
use crate::config::adoption::Mode;
use crate::config::times::stamp;
use crate::config::topic_scope::TopicScope;
use crate::config::units::approximate_size;
use crate::dispatch::admin_handle::Overview;
use crate::metrics::health::FailedSend;
use crate::metrics::{ByWhy, Why, why};
use crate::net::tls::{EXPIRY_WARNING_SECS, MISSING_PROXY_HEADER};
use crate::overrides::Overrides;
use crate::remoting::frame::UNEXPECTED_PROXY_HEADER;
use crate::shutdown::{Stage, Stopping};
use crate::store::HoldError;
use crate::upstream::settings::broker_config::ACCOUNT_REJECTED_WARNING;

/// Limits the size of a status and the number of series. The limit is per code, so that a condition
/// on many topics cannot crowd out the others.
const MAX_CONDITIONS_PER_CODE: usize = 50;
/// How long a rejected client is reported.
const REJECTED_CLIENT_WINDOW: Duration = Duration::from_secs(300);
/// How long a condition that comes and goes in normal operation is only informational.
const TRANSIENT_PERIOD: Duration = Duration::from_secs(10);
/// How much later than a peer a proxy may notice that the name servers have failed or returned.
const NAME_SERVER_GRACE: Duration = Duration::from_secs(15);
const QUOTA_WARNING_PERCENT: u64 = 90;
/// Each delivery takes a full topic briefly below its quota.
const QUOTA_SETTLE_PERIOD: Duration = Duration::from_secs(30);
/// The disk is low below `--min-free` plus a margin: `--min-free`, clamped to this range.
const MIN_DISK_MARGIN: u64 = 1 << 30;
const MAX_DISK_MARGIN: u64 = 4 << 30;

/// What earlier evaluations have seen. Times are on the [`since_boot`] clock.
#[derive(Default)]
pub(crate) struct HealthHistory {
    last_outages: LastOutages,
    sends: SendHistory,
    name_server_grace_until: Duration,
    over_limit: RecentRejections,
    proxy_protocol: RecentRejections,
    /// When each transient condition began, by its id.
    transient_since: HashMap<String, Duration>,
}

/// The total of some counters, and when it last rose.
#[derive(Default)]
struct RecentRejections {
    total: u64,
    latest_at: Option<Duration>,
}

impl RecentRejections {
    fn has_any(&mut self, family: &ByWhy, kinds: &[&'static str], now: Duration) -> bool {
        let of_kind = |why| Some(family.get(&Why { why })?.get());
        let total = kinds.iter().copied().filter_map(of_kind).sum();
        if total > self.total {
            *self = Self { total, latest_at: Some(now) };
        }
        self.latest_at.is_some_and(|at| now < at + REJECTED_CLIENT_WINDOW)
    }
}

impl HealthHistory {
    fn demote_transient(&mut self, conditions: &mut [Condition], now: Duration) {
        let earlier = std::mem::take(&mut self.transient_since);
        for condition in conditions {
            if matches!(
                condition.code,
                ConditionCode::CommitsOpen | ConditionCode::JournalUnprotected
            ) {
                let since = earlier.get(&condition.id).copied().unwrap_or(now);
                self.transient_since.insert(condition.id.clone(), since);
                if now < since + TRANSIENT_PERIOD {
                    condition.severity = Severity::Info;
                }
            }
        }
    }
}

impl StatusService {
    pub(super) fn conditions(
        &self,
        overview: &Overview,
        causes: &[Cause],
        topics: &[Topic],
        scope: &TopicScope,
    ) -> Vec<Condition> {
        let mut all =
            delivery_conditions::conditions(overview, causes, topics, self.timers.now_ms());
        all.extend(self.service_conditions(scope));
        all.extend(self.process_conditions());
        all.extend(self.store_conditions());
        let failed_send = self.last_failure();
        all.extend(self.send_condition(failed_send.as_ref()));
        all.extend(self.request_gate.condition());
        let problems = self.client_problems.conditions().into_iter();
        all.extend(problems.filter(|(it, age)| !has_room_again(it, *age, topics)).map(|it| it.0));
        all.extend(topics.iter().filter_map(quota_condition));
        all.extend(paused_series_conditions(&self.overrides.snapshot(), self.timers.now_ms()));
        all.extend(self.setup_conditions.borrow().iter().cloned());
        all.extend(self.clocks.conditions());
        all.extend(self.peers.conditions());
        all.extend(self.journal.iter().flat_map(|journal| journal.conditions()));
        let mut masters = self.broker_registry.health(self.settings.own_levels());
        // A removed broker stays in the broker table for a while.
        let overrides = self.overrides.snapshot();
        masters.retain(|name, _| !overrides.is_permanent(name));
        let journaled = self.journal.as_ref().map(|it| it.served_masters()).unwrap_or_default();
        broker_conditions::add(&mut all, &masters, &journaled, causes);
        self.health_history.lock().last_outages.carry_over(&mut all, &masters);
        broker_conditions::adapt_redirect_remedies(&mut all, &overrides, self.journal.is_some());
        self.health_history.lock().demote_transient(&mut all, since_boot());
        if scope.is_limited() {
            all = all.into_iter().filter_map(|it| team_view::visible(it, scope)).collect();
        }
        consolidate(&mut all);
        causality::link(&mut all);
        if let Some(last) = &failed_send {
            self.health_history.lock().sends.demote_brief_rejections(&mut all, last, since_boot());
        }
        consolidate(&mut all);
        limit(&mut all);
        all
    }

    /// Ignores the due messages, so that it never waits for the dispatcher.
    /// The details of the warnings can quote settings.
    pub(in crate::admin) fn ready(&self, has_details: bool, scope: &TopicScope) -> Ready {
        let mut conditions = self.conditions(&Overview::default(), &[], &[], scope);
        if !has_details {
            conditions.iter_mut().for_each(|it| it.detail.clear());
        }
        self.ready_with(&conditions)
    }

    pub(super) fn ready_with(&self, conditions: &[Condition]) -> Ready {
        let mut missing = unmet_latches(&self.readiness, &self.stopping);
        if self.journal.as_ref().is_some_and(|journal| journal.is_starting()) {
            missing.push("journal");
        }
        if self.timers.store.is_key_index_starting() {
            missing.push("keyIndex");
        }
        if self.lacks_broker(&missing)
            || self.journal.iter().any(|it| it.is_cut_off_while_peer_serves())
        {
            missing.push("broker");
        }
        // The last known routes serve the clients, unless a peer has current ones.
        if !self.lacks_name_server_alone() && self.broker_registry.has_reached_a_master() {
            missing.retain(|it| *it != Latch::NameServer.name());
        }
        ready(&missing, conditions)
    }

    pub(crate) fn lacks_name_server(&self) -> bool {
        !self.readiness.has(Latch::NameServer)
    }

    /// Whether a peer reaches a name server, and this proxy has not for a while. Restarts that
    /// period while this proxy has a name server, or no peer has one.
    fn lacks_name_server_alone(&self) -> bool {
        let (peers, now) = (self.peers.states(), since_boot());
        let peer_has_one = peers.responses.iter().any(|it| it.serving && !it.lacks_name_server);
        let grace_until = &mut self.health_history.lock().name_server_grace_until;
        if !self.lacks_name_server() || (peers.is_known && !peer_has_one) {
            *grace_until = now + NAME_SERVER_GRACE;
        }
        peer_has_one && now >= *grace_until
    }

    /// Whether this proxy can accept and relay sends.
    pub(crate) fn can_serve(&self) -> bool {
        let masters = self.broker_registry.health(None);
        self.ready_with(&[]).ready
            && self.timers.store.rejection().is_none()
            && !broker_conditions::are_all_unreachable(&masters)
            && !self.journal.iter().any(|journal| journal.is_cut_off_from_any())
    }

    /// Whether no master has been reached yet, so that no send can be held. A later outage does not
    /// count, because clients still need the routes to the slaves.
    fn lacks_broker(&self, missing: &[&str]) -> bool {
        let masters = self.broker_registry.health(None);
        if masters.is_empty() && missing.contains(&Latch::NameServer.name()) {
            return false;
        }
        !self.broker_registry.has_reached_a_master()
            || broker_conditions::have_always_failed(&masters)
    }

    fn process_conditions(&self) -> Vec<Condition> {
        let has = |latch| self.readiness.has(latch);
        let (metrics, now) = (&self.metrics, since_boot());
        let mut history = self.health_history.lock();
        let ports = [why::NAME_SERVER_PORT, why::BROKER_PORT, why::SHED];
        let has_rejected_clients =
            history.over_limit.has_any(&metrics.session_over_limit, &ports, now);
        let headers = [UNEXPECTED_PROXY_HEADER, MISSING_PROXY_HEADER];
        let has_wrong_header =
            history.proxy_protocol.has_any(&metrics.session_rejected, &headers, now);
        drop(history);
        let is_recovering = !has(Latch::Recovered) || self.timers.store.is_key_index_starting();
        let mut all = present([
            (ConditionCode::Starting, !has(Latch::Ports) || is_recovering),
            (ConditionCode::Stopping, self.stopping.stage() > Stage::Running),
            (ConditionCode::ObserveMode, self.settings.adoption.mode == Mode::Observe),
            (ConditionCode::JournalStarting, self.journal.iter().any(|it| it.is_starting())),
            (ConditionCode::TooManyClients, has_rejected_clients),
            (ConditionCode::ProxyProtocol, has_wrong_header),
        ]);
        if !has(Latch::NameServer) {
            all.push(
                ConditionCode::NoNameServer.condition().with_detail(self.nameservers.describe()),
            );
        }
        if let Some(problem) = self.nameservers.list_problem() {
            all.push(ConditionCode::AddressServer.condition().with_detail(problem));
        }
        let binding = self.cluster.bound().borrow().clone();
        if binding.is_foreign() {
            all.push(
                ConditionCode::WrongCluster.condition().with_detail(binding.foreign_message()),
            );
        }
        let warn_before_ms = self.timers.now_ms() + EXPIRY_WARNING_SECS * 1_000;
        if let Some(expiry_ms) = self.tls.expiry_ms().filter(|it| *it < warn_before_ms) {
            let detail = format!("it is valid until {}", stamp(expiry_ms));
            all.push(ConditionCode::CertificateExpiring.condition().with_detail(detail));
        }
        all
    }

    fn service_conditions(&self, scope: &TopicScope) -> Vec<Condition> {
        let is_in_doubt = self.timers.in_doubt.load().as_ref().is_some_and(|it| !it.ids.is_empty());
        let mut all = present([
            (ConditionCode::KeyIndexFailed, self.timers.store.has_key_index_failed()),
            (ConditionCode::HandoffInDoubt, is_in_doubt),
        ]);
        if self.broker_registry.is_account_rejected() {
            all.push(
                ConditionCode::AccountRejected.condition().with_detail(ACCOUNT_REJECTED_WARNING),
            );
        }
        for (code, count) in [
            // A total of past events, which has no state behind it.
            (ConditionCode::Damage, self.metrics.store_damaged.get()),
            (ConditionCode::CommitsOpen, self.timers.commits.open_count() as u64),
            (ConditionCode::CommitsSetAside, (self.commits_set_aside)() as u64),
            (ConditionCode::MessagesExpired, self.expiry.unsent_count(scope)),
        ] {
            if count > 0 {
                all.push(code.condition().with_count(count));
            }
        }
        all
    }

    fn store_conditions(&self) -> Vec<Condition> {
        let store = &self.timers.store;
        let mut all = Vec::new();
        let min_free = self.settings.min_free;
        let low = min_free.saturating_add(min_free.clamp(MIN_DISK_MARGIN, MAX_DISK_MARGIN));
        if self.readiness.has(Latch::StoreHealthy)
            && let Some(free) = store.free_bytes().filter(|it| *it < low)
        {
            let detail = format!("{} are free", approximate_size(free));
            all.push(ConditionCode::DiskLow.condition().with_detail(detail));
        }
        if let Some(error) = self.overrides.save_error() {
            all.push(ConditionCode::OverridesNotWritable.condition().with_detail(error));
        }
        for slot in store.set_aside_losses().unwrap_or_default() {
            all.push(ConditionCode::SlotsSetAside.condition().with_detail(slot));
        }
        all
    }

    /// The latest send that has failed, or change that the disk has made time out.
    fn last_failure(&self) -> Option<FailedSend> {
        let change = self.timers.store.change_timed_out_at().map(|at| FailedSend {
            at,
            why: why::DISK_ERROR,
            remark: "a cancel, replace or reschedule timed out".to_owned(),
        });
        let send = self.last_failed_send.borrow().clone();
        let mut last = send.into_iter().chain(change).max_by_key(|it| it.at)?;
        if last.why == why::DISK_ERROR {
            last.remark += &format!(" (the disk of {})", self.settings.data_dir.display());
        }
        Some(last)
    }

    /// The reason why the next send would fail, or else why a recent send failed.
    fn send_condition(&self, last: Option<&FailedSend>) -> Option<Condition> {
        if let Some(rejection) = self.timers.store.rejection() {
            let code = match rejection {
                HoldError::Full { .. } => ConditionCode::MemoryFull,
                HoldError::Poisoned(_) => ConditionCode::StoreFailed,
                _ => ConditionCode::DiskFull,
            };
            return Some(code.condition().with_detail(rejection));
        }
        self.health_history.lock().sends.condition(last?, since_boot())
    }
}

/// Whether this is about a quota's rejections, and they are over.
fn has_room_again(condition: &Condition, age: Duration, topics: &[Topic]) -> bool {
    let percent = if age < QUOTA_SETTLE_PERIOD { QUOTA_WARNING_PERCENT } else { 100 };
    let mut full = topics.iter().filter(|it| it.quota.is_some_and(|it| it.percent >= percent));
    condition.code == ConditionCode::QuotaExceeded
        && !full.any(|it| Some(&it.topic) == condition.params.topic.as_ref())
}

fn paused_series_conditions(overrides: &Overrides, now_ms: i64) -> Vec<Condition> {
    let paused = Vec::from_iter(overrides.paused_series(now_ms));
    let of_topic = |series: &[SeriesQuery]| {
        let params = ConditionParams { topic: Some(series[0].topic.clone()), ..<_>::default() };
        ConditionCode::SeriesPaused
            .about(params)
            .with_detail(first_names(series.iter().map(|it| &it.name)))
    };
    paused.chunk_by(|a, b| a.topic == b.topic).map(of_topic).collect()
}

fn quota_condition(topic: &Topic) -> Option<Condition> {
    let quota = topic.quota.filter(|it| it.percent >= QUOTA_WARNING_PERCENT)?;
    let params = ConditionParams { topic: Some(topic.topic.clone()), ..ConditionParams::default() };
    Some(ConditionCode::TopicQuota.about(params).with_detail(format!("it uses {quota}")))
}

/// Applies the limit per code, and drops the effects of dropped causes. Causes must be sorted
/// first.
fn limit(conditions: &mut Vec<Condition>) {
    let mut counts = BTreeMap::new();
    let mut kept = HashSet::new();
    conditions.retain(|it| {
        let count = counts.entry(it.code).or_insert(0);
        let lacks_cause = it.caused_by.as_ref().is_some_and(|id| !kept.contains(id));
        if lacks_cause || *count == MAX_CONDITIONS_PER_CODE {
            return false;
        }
        *count += 1;
        kept.insert(it.id.clone());
        true
    });
}

fn unmet_latches(readiness: &Readiness, stopping: &Stopping) -> Vec<&'static str> {
    let mut missing = readiness.missing();
    if stopping.stage() > Stage::Running {
        missing.push("running");
    }
    missing
}

fn ready(missing: &[&str], conditions: &[Condition]) -> Ready {
    let warnings = conditions.iter().filter(|it| is_warning(it, missing));
    Ready {
        ready: missing.is_empty(),
        missing: missing.iter().map(|name| (*name).to_owned()).collect(),
        warnings: warnings.map(Condition::sentence).collect(),
    }
}

/// Whether the condition belongs in `warnings`. Other response fields report the rest.
fn is_warning(condition: &Condition, missing: &[&str]) -> bool {
    use ConditionCode as Code;
    match condition.code {
        // Reported in `missing`.
        Code::Starting | Code::JournalStarting | Code::WrongCluster => false,
        Code::NoNameServer => !missing.contains(&Latch::NameServer.name()),
        Code::StoreFailed | Code::DiskFull => false,
        // Usual for a while after a start or a fault.
        Code::NoBroker | Code::SendsRejected => false,
        Code::BrokerUnreachable => condition.caused_by.is_none(),
        // Reported in `causes`.
        Code::BrokerFailing
        | Code::TopicNotWritable
        | Code::MessagesRejected
        | Code::MessagesParked
        | Code::MessagesLate
        | Code::TopicPaused
        | Code::RateLimited => false,
        // Reported in `journals`.
        Code::JournalTakenOver | Code::JournalUnprotected => false,
        _ => true,
    }
}

fn present<const N: usize>(codes: [(ConditionCode, bool); N]) -> Vec<Condition> {
    codes.iter().filter(|(_, is_present)| *is_present).map(|(code, _)| code.condition()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ConditionParams;

    #[test]
    fn the_title_names_the_certificate_warning_period() {
        let title = ConditionCode::CertificateExpiring.condition().title;
        assert!(title.contains(&format!(" {} days", EXPIRY_WARNING_SECS / 86_400)), "{title}");
    }

    #[test]
    fn many_topics_displace_no_other_cause() {
        let mut all = vec![ConditionCode::DiskLow.condition()];
        for number in 0..300 {
            let params =
                ConditionParams { topic: Some(format!("{number:03}")), ..Default::default() };
            all.push(ConditionCode::MessagesRejected.about(params.clone()));
            all.extend((number >= 40).then(|| ConditionCode::MessagesLate.about(params)));
        }
        causality::link(&mut all);
        consolidate(&mut all);
        limit(&mut all);
        let count = |code| all.iter().filter(|it| it.code == code).count();
        assert_eq!(count(ConditionCode::DiskLow), 1);
        assert_eq!(count(ConditionCode::MessagesRejected), 50);
        assert_eq!(count(ConditionCode::MessagesLate), 10);
    }
}
