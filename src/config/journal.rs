//! Settings for the journal, which copies held messages to a topic on their broker.

use std::path::PathBuf;
use std::time::Duration;

use super::units::{Bytes, Millis, parse_duration, parse_size};
use super::{Flush, Invalid, Settings};

pub(crate) const DEFAULT_WAIT: &str = "1s";
pub(crate) const DEFAULT_LEASE: &str = "5s";
pub(crate) const DEFAULT_RATE: &str = "8MiB";
/// Brokers delete files of any age above 85%, and reject sends above 90%.
pub(crate) const DEFAULT_MAX_DISK_PERCENT: u8 = 80;
pub(crate) const MAX_NAME_BYTES: usize = 64;
const MAX_STANDBY_NAMES: usize = 16;

/// Where a proxy's name comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameSource {
    Flag,
    /// The host name and the listen address.
    Machine,
    /// The data directory. An empty one would not get this name.
    Directory,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JournalSettings {
    pub(crate) is_enabled: bool,
    /// Whether `--journal` was given, with either value.
    pub(crate) is_explicit: bool,
    /// Without `--name`, it is empty until `JournalSetup::complete_settings` has run.
    pub(crate) name: String,
    pub(crate) name_source: NameSource,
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
            is_enabled: true,
            is_explicit: false,
            name: String::new(),
            name_source: NameSource::Flag,
            standby_for: Vec::new(),
            standbys: Vec::new(),
            waits_for_peers: false,
            accepts_async_replication: true,
            wait: parse_duration(DEFAULT_WAIT).unwrap_or_default(),
            lease: parse_duration(DEFAULT_LEASE).unwrap_or_default(),
            rate: parse_size(DEFAULT_RATE).unwrap_or_default(),
            max_disk_percent: DEFAULT_MAX_DISK_PERCENT,
            old_secrets_file: None,
        }
    }
}

impl JournalSettings {
    /// Whether a flag decides if there is a journal, rather than the default.
    pub(crate) fn is_chosen(&self) -> bool {
        self.is_explicit || !self.standby_for.is_empty()
    }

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
        if !self.is_enabled {
            return match self.standby_for.is_empty() {
                true => Ok(()),
                false => Err(Invalid("--standby-for requires --journal".to_owned())),
            };
        }
        let acl = &settings.acl;
        let lacks_account = (acl.rules.is_some() || acl.probes) && acl.own.is_none();
        let choice = if settings.flush == Flush::Async {
            "the journal requires --flush sync, because only synced messages are journaled. Remove \
             --flush async"
        } else if settings.failover_after.is_enabled() {
            "the journal cannot be combined with --failover-after, because the right to deliver a \
             message comes from its own broker. Remove that flag and use `redirect --force` if a \
             broker is lost"
        } else if settings.adopt_store
            && !(settings.peers.is_empty() && self.standby_for.is_empty())
        {
            "in a group, the journal cannot be combined with --adopt-store, because a standby could \
             deliver the messages in the old cluster too. In the same cluster, keep this directory \
             and start on an empty --data-dir to recover the journaled messages. To move, run \
             `journal --retire NAME` in the old cluster and adopt the directory without a journal. \
             Remove --adopt-store"
        } else if lacks_account && !self.is_chosen() {
            "with --acl, the journal requires an account, which signs and encrypts its entries. Set \
             --access-key and --secret-key-file"
        } else {
            return Ok(());
        };
        Err(Invalid(format!(
            "{choice}, or set --journal=false, with which the messages depend on one disk"
        )))
    }

    /// `Some` if the same command would not recover the messages on an empty disk.
    pub(crate) fn name_warning(&self) -> Option<String> {
        let name = &self.name;
        (self.name_source == NameSource::Directory).then(|| {
            format!(
                "--data-dir keeps the name {name}, which an empty directory would not get; set \
                 --name {name}, so that these settings recover the messages of a lost disk"
            )
        })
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
