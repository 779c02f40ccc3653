//! Opens the store, with diagnostics for the data directory.

use std::fs::{File, metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use rustix::process::{geteuid, getpid};

use super::App;
use crate::clock::Clock;
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::disk::filesystem_type::FilesystemType;
use crate::disk::state_file::survey::{DamagedStateFile, find_damaged};
use crate::dispatch::attempt_bound::{AttemptBound, last_write_lead_ms};
use crate::journal::JournalSetup;
use crate::metrics::Metrics;
use crate::store::{DirectoryState, OpenError, Opening, Options, Store};
use crate::util::permissions::close_to_others;
use crate::util::shell::ShellCommand;

/// Releases up to 0.6.0 created these with the umask of their caller.
const SUBDIRECTORIES: [&str; 10] = [
    "cancelled",
    "expired",
    "far",
    "handoffs",
    "history",
    "journal",
    "keys",
    "peer-files",
    "timerlog",
    "undecided-commits",
];

impl App {
    /// Fails as a start would if the directory cannot be opened, but changes nothing.
    pub(crate) fn probe_data_dir(dir: &Path) -> anyhow::Result<DirectoryState> {
        DirectoryState::of(dir).map_err(|err| explain_open_error(err, dir))
    }
}

/// Whether the directory certainly has no messages. Call it before [`open_store`].
pub(super) fn has_no_timerlog(settings: &Settings) -> bool {
    matches!(settings.data_dir.join("timerlog").try_exists(), Ok(false))
}

/// Waits for the recovery. Returns whether it has succeeded, and found no message.
pub(super) async fn recovers_empty(store: &Store) -> bool {
    store.wait_recovered().await;
    store.recovered_end().is_some() && store.pending() == 0
}

pub(super) fn open_store(
    settings: &Settings,
    clock: &Arc<dyn Clock>,
    metrics: &Metrics,
    journal: Option<&JournalSetup>,
) -> anyhow::Result<(Opening, Arc<AttemptBound>)> {
    let mut options = Options::new(settings.data_dir.clone(), settings.flush, settings.near_memory);
    options.min_free = settings.min_free;
    options.history = settings.history;
    options.scrub_rate = settings.scrub_rate;
    let is_new = !settings.data_dir.join("FORMAT").exists();
    // An existing directory must open, so that its messages can be moved.
    if is_new {
        require_volume(settings)?;
    }
    let lead_ms = last_write_lead_ms(&settings.data_dir);
    let replicator = journal.map(JournalSetup::replicator);
    let opening = Store::open(options, Arc::clone(clock), metrics, replicator)
        .map_err(|err| explain_open_error(err, &settings.data_dir))?;
    log_location(settings, is_new);
    close_subdirectories(&settings.data_dir);
    report_damaged_state_files(&settings.data_dir, metrics)?;
    let store = opening.store.clone();
    let attempts = AttemptBound::load(&settings.data_dir, lead_ms, store, Arc::clone(clock))?;
    Ok((opening, Arc::new(attempts)))
}

/// Rejects a directory that ends with its container. A container's main process has the id 1.
fn require_volume(settings: &Settings) -> anyhow::Result<()> {
    let needs_disk = !settings.journal.is_enabled && settings.adoption.mode != Mode::Observe;
    if !needs_disk || !getpid().is_init() {
        return Ok(());
    }
    let dir = &settings.data_dir;
    let existing = dir.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."));
    ensure!(
        !matches!(
            FilesystemType::of(existing),
            Ok(FilesystemType::Memory | FilesystemType::Overlay)
        ),
        "--data-dir {} is not on a volume, so its messages would be lost with the container; mount \
         a volume there, or remove --journal=false",
        dir.display()
    );
    Ok(())
}

/// The directory itself keeps its mode, because it may have other uses.
fn close_subdirectories(dir: &Path) {
    for path in SUBDIRECTORIES.map(|name| dir.join(name)).iter().filter(|it| it.is_dir()) {
        if let Err(err) = File::open(path).and_then(|it| close_to_others(&it)) {
            tracing::warn!(dir = %path.display(), %err, "cannot make the directory private");
        }
    }
}

/// Reports all damaged state files at startup, even those that are repaired or only read later.
fn report_damaged_state_files(dir: &Path, metrics: &Metrics) -> anyhow::Result<()> {
    let damaged = find_damaged(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    for DamagedStateFile { path, cause, consequence } in damaged {
        metrics.store_damaged.inc();
        let file = path.display();
        tracing::error!(%file, cause, "damaged state file: {}", consequence.describe());
    }
    Ok(())
}

/// Logs the absolute path, and warns if the file system is not persistent and has the only copy.
fn log_location(settings: &Settings, is_new: bool) {
    let dir = &settings.data_dir;
    let absolute = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let state = if is_new { "new" } else { "existing" };
    let dir = absolute.display();
    tracing::info!(%dir, state, "data directory");
    if settings.journal.is_enabled {
        return;
    }
    match FilesystemType::of(&absolute) {
        Ok(FilesystemType::Memory) => tracing::warn!(
            "--data-dir {dir} is in memory, so held messages are lost when the machine stops; use \
             a directory on a disk"
        ),
        Ok(FilesystemType::Overlay) => tracing::warn!(
            "--data-dir {dir} is on the container's own file system, so held messages are lost \
             when the container is removed; mount a volume"
        ),
        _ => {}
    }
}

/// Adds the owner and a remedy to a permission error on a path that belongs to another user.
fn explain_open_error(err: OpenError, dir: &Path) -> anyhow::Error {
    let denied = match &err {
        OpenError::Io { source, path, .. } if source.kind() == ErrorKind::PermissionDenied => {
            Some(path.clone())
        }
        _ => None,
    };
    let user = geteuid().as_raw();
    let nearest_existing = denied.iter().flat_map(|path| path.ancestors()).find_map(|path| {
        let owner = metadata(path).ok()?.uid();
        Some((path, owner))
    });
    let Some((owned_path, owner)) = nearest_existing.filter(|(_, owner)| *owner != user) else {
        return err.into();
    };
    let remedy = match dir.exists() {
        true => ShellCommand::new("chown -R").argument(&user.to_string()).path(dir),
        false => ShellCommand::new("install -d").flag("-o", &user.to_string()).path(dir),
    };
    let why = format!(
        "{} belongs to user {owner}, but this process runs as user {user}; run `{remedy}`, or \
         start the proxy as user {owner}",
        owned_path.display()
    );
    anyhow!(err).context(why)
}
