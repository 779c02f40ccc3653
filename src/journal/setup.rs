//! Startup: checks the flags against the data directory, and connects the journal to the store.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, ensure};
use rand::Rng;

use super::context::{JournalContext, JournalParts};
use super::keys::Keyring;
use super::outbox::Mode;
use super::owner_state::{self, OwnerFiles, OwnerState, ProcessRecord, lock_identity};
use super::queue::Queues;
use super::service::Journal;
use super::supervisor::Supervisor;
use crate::acl::ProxyAccount;
use crate::config::Settings;
use crate::config::journal::JournalSettings;
use crate::store::Replicator;
use crate::util::background::keep_database_priority;
use crate::util::random::new_rng;

/// The part of the journal that must exist before the store is opened.
pub(crate) struct JournalSetup {
    settings: JournalSettings,
    keys: Keyring,
    queues: Arc<Queues>,
}

impl JournalSetup {
    /// `None` without `--journal`.
    pub(crate) fn new(
        settings: &Settings,
        account: Option<Arc<ProxyAccount>>,
    ) -> anyhow::Result<Option<Self>> {
        Self::check_directory(settings)?;
        let settings = settings.journal.clone();
        if !settings.is_enabled {
            return Ok(None);
        }
        // On a busy machine, the copies would otherwise wait for their flushes indefinitely.
        keep_database_priority()?;
        let keys = Keyring::new(account, settings.old_secrets_file.as_deref())?;
        let queues = Arc::new(Queues::new(settings.name.clone(), settings.wait));
        Ok(Some(Self { settings, keys, queues }))
    }

    /// Rejects a directory whose messages are journaled, unless the flags are for that journal.
    pub(crate) fn check_directory(settings: &Settings) -> anyhow::Result<()> {
        let states = read_states(&settings.config.data_dir)?;
        let Some(OwnerState { proxy, .. }) = states.first() else { return Ok(()) };
        let journals: BTreeSet<_> = states.iter().map(|state| state.journal.as_str()).collect();
        let retire: Vec<_> =
            journals.iter().map(|name| format!("`journal --retire {name}`")).collect();
        let (dir, retire) = (settings.config.data_dir.display(), retire.join(" and "));
        ensure!(
            settings.journal.is_enabled,
            "the messages in {dir} are journaled, so without --journal a standby could deliver them \
             too: start with --journal --name {proxy}, and to turn it off run {retire} first"
        );
        ensure!(
            settings.journal.name == *proxy,
            "{dir} belongs to the proxy named {proxy}: start with --name {proxy}, or use an empty \
             --data-dir. To rename the proxy, run {retire} first"
        );
        Ok(())
    }

    pub(crate) fn replicator(&self) -> Arc<dyn Replicator> {
        Arc::clone(&self.queues) as _
    }

    /// Call it while the store has the directory locked, and before it gets any request. Returns
    /// the journal and its task.
    pub(crate) fn start(
        self,
        data_dir: &Path,
        parts: JournalParts,
    ) -> anyhow::Result<(Arc<Journal>, impl Future<Output = anyhow::Result<()>> + use<>)> {
        let Self { settings, keys, queues } = self;
        if !settings.standby_for.is_empty() && !parts.peers.is_enabled() {
            tracing::warn!(
                "--standby-for without --peers: send each cancel and lookup to the proxy that owns \
                 the message at that moment"
            );
        }
        let process =
            ProcessRecord { id: new_rng().random(), log_end: None, lock: lock_identity(data_dir) };
        let context = Arc::new(JournalContext {
            owner_files: OwnerFiles::new(parts.timers.store.disk().clone(), data_dir),
            parts,
            settings,
            data_dir: data_dir.to_owned(),
            keys,
            process,
            is_closing: AtomicBool::new(false),
        });
        prepare_directory(&context).context("cannot prepare journal/ in the data directory")?;
        let states = read_states(&context.data_dir)?;
        for state in &states {
            let queue = queues.get(&state.journal, &state.broker);
            queue.outbox.lock().set_mode(Mode::Journaled);
            if state.last.header.has_unrecorded_names {
                queue.report.lock().former_names.search_once();
            }
        }
        let observed = Arc::clone(&queues);
        let observer = move |before: &_, after: &_| observed.revoke_moved(before, after);
        // Only the journal sets it, and a proxy has one.
        drop(context.parts.overrides.observer.set(Box::new(observer)));
        let journal = Arc::new(Journal::new(context, queues));
        let scope_of = Arc::downgrade(&journal);
        let peers = &journal.context.parts.peers;
        peers.set_journal(Box::new(move || Some(scope_of.upgrade()?.scope())));
        Ok((Arc::clone(&journal), Supervisor::new(journal, states).run()))
    }
}

fn read_states(data_dir: &Path) -> anyhow::Result<Vec<OwnerState>> {
    match OwnerState::read_all(data_dir) {
        // The store reports these, with a remedy.
        Err(err)
            if matches!(err.kind(), ErrorKind::PermissionDenied | ErrorKind::NotADirectory)
                && std::fs::read_dir(data_dir).is_err() =>
        {
            Ok(Vec::new())
        }
        states => states.context(
            "cannot tell which messages are journaled; restore the file, or start on an empty \
             --data-dir to recover them from the journal",
        ),
    }
}

fn prepare_directory(context: &JournalContext) -> std::io::Result<()> {
    // It is emptied and not replaced, because a full disk has no room for a new directory.
    std::fs::create_dir_all(context.copies_dir())?;
    for entry in std::fs::read_dir(context.copies_dir())? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    std::fs::create_dir_all(owner_state::dir_of(&context.data_dir))?;
    context.store().disk().sync_dir(&context.data_dir.join("journal"))?;
    context.store().disk().sync_dir(&context.data_dir)
}
