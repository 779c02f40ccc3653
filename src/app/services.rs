//! Builds the services that the admin API and recalls share, loading their saved state.

use std::sync::Arc;

use anyhow::Context;
use tokio::sync::watch;

use super::credentials::AppCredentials;
use crate::api::status::Condition;
use crate::clock::Clock;
use crate::config::Settings;
use crate::dispatch::attempt_bound::AttemptBound;
use crate::dispatch::override_store::OverrideStore;
use crate::metrics::Metrics;
use crate::peers::{PeerNetwork, Peers};
use crate::store::Store;
use crate::timers::{DelayLevelSource, TimerService, TimerSettings};
use crate::transfer::{Evacuator, HandoffFiles};
use crate::upstream::broker_metadata::BrokerRegistry;

pub(super) struct SharedServices {
    pub(super) timers: Arc<TimerService>,
    pub(super) overrides: Arc<OverrideStore>,
    pub(super) peers: Arc<Peers>,
    pub(super) handoff_files: Arc<HandoffFiles>,
    /// Written by the setup monitor, and read by the status service.
    pub(super) setup_conditions: watch::Sender<Vec<Condition>>,
}

impl SharedServices {
    pub(super) fn open(
        settings: &Settings,
        store: &Store,
        attempts: Arc<AttemptBound>,
        brokers: &Arc<BrokerRegistry>,
        credentials: &AppCredentials,
        clock: &Arc<dyn Clock>,
        metrics: &Metrics,
    ) -> anyhow::Result<(Self, Evacuator)> {
        let data_dir = &settings.config.data_dir;
        let overrides =
            OverrideStore::load(store.disk(), data_dir, Arc::clone(clock), Arc::clone(&attempts));
        let overrides = Arc::new(overrides.context(
            "cannot load the overrides; restore the file, or delete it and its .version file to \
             drop all pauses, rate limits and redirects",
        )?);
        let timer_settings = TimerSettings {
            history: settings.config.history,
            backup_dir: data_dir.join("cancelled"),
            expired_dir: data_dir.join("expired"),
            expire_after: settings.expire_after.clone(),
            account: credentials.acl.account.clone(),
            // A pause may have expired while the clock was further ahead.
            paused_at_start: overrides.current().pruned(attempts.latest_ms()).stopped_ms,
            attempts,
            delay_levels: delay_level_source(settings, Arc::clone(brokers)),
            journal_lease: settings.journal.is_enabled.then_some(settings.journal.lease),
        };
        let timers = Arc::new(TimerService::new(store.clone(), Arc::clone(clock), timer_settings));
        let tokens = credentials.tokens.clone();
        let token = Box::new(move || tokens.as_ref()?.peer_token());
        let network = PeerNetwork {
            tls: credentials.tls.peers.clone(),
            brokers: Arc::clone(brokers.cluster.known_brokers()),
            namesrv: settings.config.namesrv.clone(),
            namesrv_options: credentials.namesrv_options(),
        };
        let peers = Arc::new(
            Peers::new(
                settings.peers.clone(),
                settings.config.admin,
                store.disk(),
                data_dir,
                store.store_id(),
                network,
                token,
            )
            .context(
                "cannot load the saved peer list; restore the file, or delete it and its .version \
                 file while all peers are running",
            )?,
        );
        let handoff_files = Arc::new(HandoffFiles::open(data_dir, Arc::clone(&timers))?);
        let evacuator = Evacuator::open(
            Arc::clone(&timers),
            Arc::clone(&handoff_files),
            Arc::clone(&peers),
            Arc::clone(&overrides),
            metrics,
        )?;
        let setup_conditions = watch::Sender::default();
        Ok((Self { timers, overrides, peers, handoff_files, setup_conditions }, evacuator))
    }
}

fn delay_level_source(settings: &Settings, brokers: Arc<BrokerRegistry>) -> DelayLevelSource {
    let own = settings.own_levels().map(<[i64]>::to_vec);
    Box::new(move |broker| own.clone().or_else(|| brokers.delay_levels_of(broker)))
}
