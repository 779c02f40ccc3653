//! The `serve` flags for high availability.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args, value_parser};

use crate::cli::value_parsers::{List, duration_within, size_within};
use crate::config::adoption::Mode;
use crate::config::journal::{
    DEFAULT_LEASE, DEFAULT_MAX_DISK_PERCENT, DEFAULT_RATE, DEFAULT_WAIT, JournalSettings,
    NameSource, parse_name, parse_names,
};

// No doc comment: clap would use it as the description of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "High availability")]
pub(crate) struct JournalArgs {
    /// Also write held messages to the topic RTP_JOURNAL_<name> on their broker, so that they
    /// survive the loss of this machine. Delivery then needs a lease from that broker. Before you
    /// turn it off with --journal=false, run `journal --retire` [default: true, but --mode observe
    /// starts no journal for a proxy outside a group].
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    journal: Option<bool>,

    /// This proxy's name in the journal: up to 64 letters, digits, - or _. It must be unique in the
    /// cluster. A proxy that starts with an empty --data-dir recovers the messages of its name.
    /// Required in a container [default: the name that --data-dir has kept, or else the host name
    /// and the address of --listen, as in shop1-9877].
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,

    /// Names of up to 16 proxies whose messages this proxy copies, and delivers while they are
    /// down. Its own name is ignored, so all proxies can use the same list [default: none].
    #[arg(long, value_name = "NAME[,NAME]", value_parser = parse_names)]
    standby_for: Option<List<String>>,

    /// Names of the proxies that stand by for all proxies of the group, however many there are.
    /// Give every proxy the same list, and --peers [default: none].
    #[arg(long, value_name = "NAME[,NAME]", value_parser = parse_names)]
    standbys: Option<List<String>>,

    /// On a new --data-dir, do not take a stopped peer for one that has never run: it may have the
    /// only copy of its messages. Set it where readiness drives a rolling update on empty disks. The
    /// proxies of a first installation must then be started together.
    #[arg(long, value_name = "BOOL")]
    wait_for_peers: bool,

    /// Accept brokers that lack synchronous replication, such as an ASYNC_MASTER. Messages then
    /// survive the loss of a proxy or of a master, but not of both at once. With =false, `status`
    /// and `check` report such brokers.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "true",
        default_missing_value = "true"
    )]
    accept_async_replication: bool,

    /// How long a delayed send waits for the journal, 10ms to 2500ms. It then gets code 11: the
    /// message is on this proxy's disk, and is journaled later.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = DEFAULT_WAIT,
        value_parser = duration_within(("10ms", "2500ms"))
    )]
    journal_wait: Duration,

    /// How long this proxy may deliver after its last journal entry, 1s to 1m. Another proxy takes
    /// over after 1.6 times as long without an entry.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = DEFAULT_LEASE,
        value_parser = duration_within(("1s", "1m"))
    )]
    journal_lease: Duration,

    /// Bytes per second and broker at which pending messages are written to the journal again, by
    /// compaction or after it is enabled, 1MiB to 1GiB. New messages are not limited.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = DEFAULT_RATE,
        value_parser = size_within(("1MiB", "1GiB"))
    )]
    journal_rate: u64,

    /// Disk usage of a broker, in percent, at which that rewriting pauses. Stock brokers delete
    /// messages of any age above 85, and reject sends above 90.
    #[arg(
        long,
        value_name = "PERCENT",
        default_value_t = DEFAULT_MAX_DISK_PERCENT,
        value_parser = value_parser!(u8).range(1..=100)
    )]
    journal_max_disk: u8,

    /// File with further secret keys that journal entries may be encrypted with, one per line.
    /// Needed while --secret-key-file is rotated. Reloaded when it changes.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    journal_old_secrets: Option<PathBuf>,
}

impl JournalArgs {
    pub(crate) fn into_settings(self, mode: Mode) -> JournalSettings {
        let is_in_group = self.standby_for.is_some() || self.standbys.is_some();
        JournalSettings {
            is_enabled: self.journal.unwrap_or(mode != Mode::Observe || is_in_group),
            is_explicit: self.journal.is_some(),
            name: self.name.unwrap_or_default(),
            name_source: NameSource::Flag,
            standby_for: self.standby_for.unwrap_or_default(),
            standbys: self.standbys.unwrap_or_default(),
            waits_for_peers: self.wait_for_peers,
            accepts_async_replication: self.accept_async_replication,
            wait: self.journal_wait,
            lease: self.journal_lease,
            rate: self.journal_rate,
            max_disk_percent: self.journal_max_disk,
            old_secrets_file: self.journal_old_secrets,
        }
    }
}
