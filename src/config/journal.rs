//! Settings for the journal, which copies held messages to a topic on their broker.

use std::path::PathBuf;
use std::time::Duration;

use super::adoption::Mode;
use super::units::{Bytes, Millis, parse_duration, parse_size};
use super::{Flush, Invalid, Settings};

pub(crate) const DEFAULT_WAIT: &str = "1s";
pub(crate) const DEFAULT_LEASE: &str = "5s";
pub(crate) const DEFAULT_RATE: &str = "8MiB";
/// Brokers delete files of any age above 85%, and reject sends above 90%.
pub(crate) const DEFAULT_MAX_DISK_PERCENT: u8 = 80;
pub(crate) const MAX_NAME_BYTES: usize = 64;
const MAX_STANDBY_NAMES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JournalSettings {
    pub(crate) is_enabled: bool,
    /// Empty if not set.
    pub(crate) name: String,
    pub(crate) standby_for: Vec<String>,
    /// The proxies that follow every journal in the roster.
    pub(crate) standbys: Vec<String>,
    /// A new directory also waits for a peer that is stopped.
    pub(crate) waits_for_peers: bool,
    pub(crate) accepts_async_replication: bool,
    pub(crate) wait: Duration,
    pub(crate) lease: Duration,
    /// Bytes per second and broker, for compaction and backfill.
    pub(crate) rate: u64,
    pub(crate) max_disk_percent: u8,
    pub(crate) old_secrets_file: Option<PathBuf>,
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            name: String::new(),
            standby_for: Vec::new(),
            standbys: Vec::new(),
            waits_for_peers: false,
            accepts_async_replication: false,
            wait: parse_duration(DEFAULT_WAIT).unwrap_or_default(),
            lease: parse_duration(DEFAULT_LEASE).unwrap_or_default(),
            rate: parse_size(DEFAULT_RATE).unwrap_or_default(),
            max_disk_percent: DEFAULT_MAX_DISK_PERCENT,
            old_secrets_file: None,
        }
    }
}

impl JournalSettings {
    /// Whether `--standbys` lists this proxy.
    pub(crate) fn stands_by_for_all(&self) -> bool {
        self.standbys.contains(&self.name)
    }

    /// The journals that this proxy follows even if the roster lacks them. It may include its own.
    pub(crate) fn configured_names(&self) -> impl Iterator<Item = &String> {
        let standbys = if self.stands_by_for_all() { self.standbys.as_slice() } else { &[] };
        self.standby_for.iter().chain(standbys)
    }

    /// Without peers, a standby would never learn of the other journals.
    pub(crate) fn check_standbys(&self, peers: &[String]) -> Result<(), Invalid> {
        if self.standbys.is_empty() || (self.is_enabled && !peers.is_empty()) {
            return Ok(());
        }
        Err(Invalid("--standbys requires --journal and --peers".to_owned()))
    }

    /// Rejects the flags that cannot be combined with these.
    pub(crate) fn check(&self, settings: &Settings) -> Result<(), Invalid> {
        let problem = if !self.is_enabled {
            if self.standby_for.is_empty() {
                return Ok(());
            }
            "--standby-for requires --journal"
        } else if self.name.is_empty() {
            "--journal requires --name, which must be unique and stay the same across restarts"
        } else if settings.flush == Flush::Async {
            "--journal requires --flush sync, because only synced messages are journaled"
        } else if settings.failover_after.is_enabled() {
            "--journal cannot be combined with --failover-after: the right to deliver a message \
             comes from its own broker. Use `redirect --force` if a broker is lost"
        } else if settings.adoption.mode == Mode::Observe {
            "--journal cannot be combined with --mode observe, which holds no messages"
        } else if settings.adopt_store {
            "--journal cannot be combined with --adopt-store: in the same cluster, keep this \
             directory, and start on an empty --data-dir to recover the journaled messages. \
             To move, run \
             `journal --retire NAME` in the old cluster, adopt the directory without --journal, \
             and then enable it again"
        } else {
            return Ok(());
        };
        Err(Invalid(problem.to_owned()))
    }

    /// The flag name and value of each setting, in command-line syntax.
    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let secrets = self.old_secrets_file.as_ref().map(|file| file.display().to_string());
        vec![
            ("journal", self.is_enabled.to_string()),
            ("name", self.name.clone()),
            ("standby-for", self.standby_for.join(",")),
            ("standbys", self.standbys.join(",")),
            ("wait-for-peers", self.waits_for_peers.to_string()),
            ("accept-async-replication", self.accepts_async_replication.to_string()),
            ("journal-wait", Millis::from(self.wait).to_string()),
            ("journal-lease", Millis::from(self.lease).to_string()),
            ("journal-rate", Bytes(self.rate).to_string()),
            ("journal-max-disk", self.max_disk_percent.to_string()),
            ("journal-old-secrets", secrets.unwrap_or_default()),
        ]
    }
}

/// A proxy's name becomes part of a topic name and of a file name.
pub(crate) fn parse_name(text: &str) -> Result<String, Invalid> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err(Invalid(format!("a name has 1 to {MAX_NAME_BYTES} letters, digits, - or _")))
}

/// Parses a comma-separated list of names.
pub(crate) fn parse_names(text: &str) -> Result<Vec<String>, Invalid> {
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(parse_name);
    let names = names.collect::<Result<Vec<_>, _>>()?;
    if names.len() > MAX_STANDBY_NAMES {
        return Err(Invalid(format!("at most {MAX_STANDBY_NAMES} names are allowed")));
    }
    Ok(names)
}
