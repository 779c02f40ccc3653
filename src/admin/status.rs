//! The status service: what this proxy holds, what is late, and why. It changes nothing.

mod broker_conditions;
mod causality;
mod delivery_conditions;
mod diagnosis;
pub(super) mod forecast;
pub(super) mod health;
mod listing;
mod missing_brokers;
pub(super) mod overrides;
mod send_conditions;
mod team_view;
mod unfinished;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use self::health::HealthHistory;
pub(crate) use self::unfinished::WorkSource;
use super::activity::ActivityLog;
use super::readiness::Readiness;
use crate::api::journal::JournalQueue;
use crate::api::status::{
    Brokers, Cause, CauseKind, Condition, Observation, Observations, QuotaUse, Status, Topic,
    Topics,
};
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::config::max_pending::with_takeovers;
use crate::config::topic_scope::TopicScope;
use crate::config::units::Millis;
use crate::dispatch::admin_handle::{Controls, Overview};
use crate::dispatch::renames::MissingBrokers;
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::observe_mode::ObservationRecorder;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::metrics::health::FailedSend;
use crate::net::tls::Tls;
use crate::overload::RequestGate;
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::shutdown::Stopping;
use crate::store::{LookupError, TopicCount};
use crate::timers::{ExpiryService, TimerService, text};
use crate::upstream::broker_clock::Clocks;
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::util::slowdown::RequestTimeout;

const TOPIC_LIST_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);

/// Deliveries per second.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct DeliveryRates {
    /// Averaged over the last minute.
    pub(crate) by_topic: BTreeMap<Bytes, f64>,
    /// The peak rate of all topics together since startup.
    pub(crate) peak: f64,
}

pub(crate) struct StatusService {
    pub(crate) timers: Arc<TimerService>,
    pub(crate) overrides: Arc<OverrideStore>,
    /// Set once the dispatcher has started.
    pub(crate) controls: Arc<OnceLock<Controls>>,
    pub(crate) expiry: Arc<ExpiryService>,
    /// Counts the commits that are set aside.
    pub(crate) commits_set_aside: Box<dyn Fn() -> usize + Send + Sync>,
    pub(crate) tls: Tls,
    pub(crate) cluster: Cluster,
    pub(crate) nameservers: NameServers,
    pub(crate) missing_brokers: watch::Receiver<MissingBrokers>,
    pub(crate) broker_registry: Arc<BrokerRegistry>,
    pub(crate) rates: watch::Sender<DeliveryRates>,
    pub(crate) activity: Mutex<ActivityLog>,
    /// Brokers that refuse connections.
    pub(crate) closed_brokers: watch::Receiver<BTreeSet<String>>,
    pub(crate) last_failed_send: watch::Receiver<Option<FailedSend>>,
    pub(crate) client_problems: Arc<ClientProblems>,
    pub(crate) request_gate: Arc<RequestGate>,
    /// What the checks of the settings have found.
    pub(crate) setup_conditions: watch::Receiver<Vec<Condition>>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) health_history: Mutex<HealthHistory>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) readiness: Readiness,
    pub(crate) metrics: Metrics,
    pub(crate) observed: ObservationRecorder,
    pub(crate) stopping: Stopping,
    pub(crate) settings: Settings,
    pub(crate) journal: Option<Arc<Journal>>,
    pub(crate) work_sources: Vec<WorkSource>,
}

impl StatusService {
    pub(super) fn controls(&self) -> Result<&Controls, LookupError> {
        self.controls.get().ok_or(LookupError::NotReady)
    }

    pub(super) fn journals(&self) -> Vec<JournalQueue> {
        self.journal.as_ref().map(|journal| journal.describe()).unwrap_or_default()
    }

    /// The dispatcher's overview, in which a broker without a lease counts as failing.
    pub(super) async fn overview(&self) -> Result<Overview, LookupError> {
        let mut overview = self.controls()?.overview().await;
        overview.without_lease = self.journal.iter().flat_map(|it| it.blocked_brokers()).collect();
        for (stale, _) in self.stale_messages() {
            overview.backlogs.retain(|(_, broker), _| *broker != stale);
        }
        Ok(overview)
    }

    /// Has only the backlogs of these topics.
    async fn overview_within(&self, scope: &TopicScope) -> Result<Overview, LookupError> {
        let mut overview = self.overview().await?;
        overview.backlogs.retain(|(topic, _), _| scope.contains(topic));
        Ok(overview)
    }

    /// Their new owner reports them.
    fn stale_messages(&self) -> impl Iterator<Item = (String, u64)> {
        self.journal.iter().flat_map(|journal| journal.stale_messages())
    }

    pub(super) fn counts(&self) -> Result<Vec<TopicCount>, LookupError> {
        let now_ms = self.timers.now_ms();
        self.timers.store.current().due_histogram(|sums| sums.topics(now_ms))
    }

    pub(super) fn topic_rows(&self, counts: &[TopicCount], overview: &Overview) -> Vec<Topic> {
        let mut topics = diagnosis::topics(
            counts,
            overview,
            &self.overrides.current(),
            &self.rates.borrow(),
            self.timers.now_ms(),
        );
        let taken_over = self.journal.as_ref().map_or(0, |it| it.journals_taken_over());
        for Topic { topic, pending, quota, .. } in &mut topics {
            let own = self.overrides.quota(topic.as_bytes(), &self.settings.max_pending);
            let limit = own.map(|it| with_takeovers(it, taken_over));
            *quota =
                limit.map(|limit| QuotaUse { percent: pending.saturating_mul(100) / limit, limit });
        }
        topics
    }

    /// `None` while messages are being counted.
    pub(super) fn pending(&self, topic: &str) -> Option<u64> {
        Some(self.counts().ok()?.iter().find(|it| it.topic == topic).map_or(0, |it| it.pending))
    }

    pub(super) fn held_topics(&self) -> Vec<String> {
        self.counts().into_iter().flatten().map(|it| text(&it.topic)).collect()
    }

    /// `None` unless a name server responds in time.
    pub(super) async fn listed_topics(&self) -> Option<Vec<String>> {
        timeout(TOPIC_LIST_TIMEOUT.get(), self.nameservers.topics()).await.ok()?
    }

    pub(super) async fn topics(&self, scope: &TopicScope) -> Result<Topics, LookupError> {
        let overview = self.overview().await?;
        let mut topics = self.topic_rows(&self.counts()?, &overview);
        topics.retain(|it| scope.contains(it.topic.as_bytes()));
        Ok(Topics { topics })
    }

    pub(super) async fn brokers(&self, scope: &TopicScope) -> Result<Brokers, LookupError> {
        let overview = self.overview_within(scope).await?;
        Ok(Brokers {
            brokers: diagnosis::brokers(
                &self.cluster.masters(),
                &overview,
                &self.overrides.current(),
                self.timers.now_ms(),
            ),
        })
    }

    /// The caller fills in the summary.
    pub(super) async fn status(&self, scope: &TopicScope) -> Result<Status, LookupError> {
        // First, so that roles and conditions show the results of all work that is not listed.
        let unfinished = self.unfinished().await;
        let overrides = overrides::of_proxy(&self.overrides.current(), self.timers.now_ms());
        let overview = self.overview_within(scope).await?;
        let status = Status { unfinished, overrides, ..self.status_within(&overview, scope) };
        if scope.is_limited() { self.team_view(status, scope).await } else { Ok(status) }
    }

    pub(super) fn status_of(&self, overview: &Overview) -> Status {
        self.status_within(overview, &TopicScope::All)
    }

    fn status_within(&self, overview: &Overview, scope: &TopicScope) -> Status {
        let masters = self.cluster.masters();
        let mut topics = self.topic_rows(&self.counts().unwrap_or_default(), overview);
        topics.retain(|it| scope.contains(it.topic.as_bytes()));
        let mut closed = self.closed_brokers.borrow().clone();
        // Ignore a broker that has left the cluster, unless no broker remains.
        closed.retain(|name| masters.is_empty() || masters.contains_key(name));
        let mut status = diagnosis::status(&topics, overview, self.timers.now_ms());
        if !self.timers.store.can_advance() {
            // Series wait for the disk, so removing a rate limit would not help.
            status.causes.retain(|it| it.kind != CauseKind::RateLimited);
        }
        if scope.is_limited() {
            status.causes.iter_mut().for_each(diagnosis::remove_force_hint);
        } else if !self.cluster.bound().borrow().is_foreign() {
            let overrides = self.overrides.current();
            let clusters = self.cluster.master_clusters();
            let missing = self.missing_brokers.borrow();
            missing_brokers::add_commands(&mut status.causes, &clusters, &overrides, &missing);
        }
        if !scope.is_limited()
            && let Some(doubt) = &*self.timers.in_doubt.load()
        {
            status.in_doubt = doubt.ids.len() as u64;
            let why = format!(
                "in doubt: {} has not confirmed their transfer: {}",
                doubt.target, doubt.cause
            );
            status.causes.insert(
                0,
                Cause {
                    kind: CauseKind::InDoubt,
                    messages: status.in_doubt,
                    why,
                    ..Cause::default()
                },
            );
        }
        let conditions = self.conditions(overview, &status.causes, &topics, scope);
        let ready = self.ready_with(&conditions);
        let stale = self.stale_messages().map(|(_, count)| count).sum();
        Status {
            pending: self.timers.store.pending_with_unloaded().saturating_sub(stale),
            damaged: self.metrics.store_damaged.get(),
            refuses: self.timers.store.rejection().map(|cause| cause.to_string()),
            closed,
            missing: ready.missing.into_iter().collect(),
            warnings: ready.warnings.into_iter().collect(),
            conditions,
            journals: self.journals(),
            name_servers: match self.nameservers.is_discovered() {
                true => self.nameservers.addresses().into_iter().collect(),
                false => BTreeSet::new(),
            },
            ..status
        }
    }

    /// The lateness of the oldest late message, ignoring paused topics.
    pub(super) async fn lateness_ms(&self) -> Result<i64, LookupError> {
        Ok(self.lateness_in(&self.overview().await?))
    }

    pub(super) fn lateness_in(&self, overview: &Overview) -> i64 {
        let topics = self.topic_rows(&[], overview);
        let oldest =
            topics.iter().filter(|it| it.paused.is_none()).filter_map(|it| it.oldest_ms).min();
        oldest.map_or(0, |oldest| self.timers.now_ms().saturating_sub(oldest).max(0))
    }

    /// `None` unless the proxy runs with `--mode observe`.
    pub(super) fn observations(&self, scope: &TopicScope) -> Option<Observations> {
        if self.settings.adoption.mode != Mode::Observe {
            return None;
        }
        let (all, others) = self.observed.snapshot();
        let others = if scope.is_limited() { 0 } else { others };
        let all = all.into_iter().filter(|(kind, _)| scope.contains(kind.topic.as_bytes()));
        let observed = all.map(|(kind, seen)| Observation {
            client: kind.client,
            topic: kind.topic,
            would: kind.action,
            by: kind.reason.to_owned(),
            messages: seen.messages,
            longest_delay: Millis(seen.max_delay_ms.into()).to_string(),
            last_ms: seen.last_ms,
            remark: seen.remark,
            proxy: None,
        });
        Some(Observations { observed: observed.collect(), others })
    }
}
