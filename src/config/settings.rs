//! The complete configuration of `serve`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::acl::AclSettings;
use super::address_server::parse_namesrv;
use super::adoption::Adoption;
use super::broker_map::BrokerMap;
use super::external::{ExternalListener, Networks};
use super::failover::{FailoverAfter, TopicDurations};
use super::journal::JournalSettings;
use super::max_pending::MaxPending;
use super::retry_delays::RetryDelays;
use super::tls::TlsSettings;
use super::units::{Bytes, Millis, parse_duration, parse_size};
use super::{
    BAD_DELAY_MODES, BrokerPorts, DEFAULT_ADMIN, DEFAULT_BROKER_PORTS, DEFAULT_FAILOVER_AFTER,
    DEFAULT_GRACE, DEFAULT_HISTORY, DEFAULT_LAME_DUCK, DEFAULT_LISTEN, DEFAULT_MAX_FRAME,
    DEFAULT_MIN_FREE, DEFAULT_NEAR_MEMORY, DEFAULT_PARK_AFTER, DEFAULT_SCRUB_RATE, FLUSH_MODES,
    Flush, Invalid, LOG_FORMATS, LogFormat, OnStoreFailure, Policy, STORE_FAILURE_MODES,
    format_levels, is_loopback_host, name_in,
};

/// The input of [`crate::app::run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Upstream name servers, `host:port`, at least one; or only the URL of an address server.
    pub namesrv: Vec<String>,
    /// The address that clients use as their name server.
    pub listen: SocketAddr,
    /// The host advertised in routes: an IP address or a name, without a port.
    pub advertise: String,
    /// Local ports for broker endpoints.
    pub broker_ports: BrokerPorts,
    /// Fixed local ports for specific brokers.
    pub broker_map: BrokerMap,
    /// The directory that stores held messages.
    pub data_dir: PathBuf,
    /// The delay policy.
    pub policy: Policy,
    /// When holds are acknowledged.
    pub flush: Flush,
    /// How long a broker must fail before its due messages go to another broker.
    pub failover_after: FailoverAfter,
    /// How long a rejected message is retried before it is parked.
    pub park_after: Duration,
    /// Whether due messages are delivered in batches.
    pub storm_batches: bool,
    /// During shutdown, how long the broker ports stay open after the name server port closes.
    pub lame_duck: Duration,
    /// After `lame_duck`, how long to wait for in-flight requests.
    pub grace: Duration,
    /// The memory limit for near messages, in bytes.
    pub near_memory: u64,
    /// The minimum free bytes on the data directory's file system.
    pub min_free: u64,
    /// How long the history of completed messages is kept.
    pub history: Duration,
    /// The bytes of the data directory to check for corruption per second.
    pub scrub_rate: u64,
    /// What to do after a write or sync in the data directory fails.
    pub on_store_failure: OnStoreFailure,
    /// Whether to rebind the data directory to the cluster of `namesrv`.
    pub adopt_store: bool,
    /// The address of the admin HTTP server.
    pub admin: SocketAddr,
    /// The token file for admin API authentication.
    pub admin_token_file: Option<PathBuf>,
    /// Whether every user may be able to read the files with tokens and keys.
    pub(crate) accepts_readable_secrets: bool,
    /// The admin addresses (`HOST:PORT`) of the proxies that admin requests are forwarded to.
    pub peers: Vec<String>,
    /// Whether routes name a ready peer instead of this proxy. With `None`, they do if each proxy
    /// advertises a host of its own, and all or none of those are loopback.
    pub(crate) routes_to_peer: Option<bool>,
    pub(crate) external: Option<ExternalListener>,
    /// The load balancers whose PROXY protocol headers are trusted.
    pub(crate) proxy_protocol_from: Networks,
    /// The maximum size of a frame from a client or broker, in bytes.
    pub max_frame: u64,
    /// TLS for client, upstream and admin connections.
    pub tls: TlsSettings,
    /// Settings for clusters with ACL enabled.
    pub acl: AclSettings,
    /// The rollout mode and the topics that it applies to.
    pub adoption: Adoption,
    pub(crate) journal: JournalSettings,
    /// The greatest lateness of messages without `SCHEDULE_EXPIRE_MS`.
    pub(crate) expire_after: TopicDurations,
    pub(crate) retry_delays: RetryDelays,
    pub(crate) max_pending: MaxPending,
    /// Whether the machine's clock is followed without a comparison with the brokers'.
    pub trusts_clock: bool,
    pub(crate) log_format: LogFormat,
    /// Whether the level table was given, even if it equals the default.
    pub(crate) has_own_levels: bool,
}

impl Settings {
    /// The default settings for these name servers, in the syntax of `--namesrv`. The data
    /// directory has no default, so the caller must set it.
    pub fn new(namesrv: &str) -> Result<Self, Invalid> {
        let address = |text: &str| {
            text.parse::<SocketAddr>().map_err(|_| Invalid(format!("{text} is not IP:PORT")))
        };
        let listen = address(DEFAULT_LISTEN)?;
        Ok(Self {
            namesrv: parse_namesrv(namesrv)?,
            listen,
            advertise: listen.ip().to_string(),
            broker_ports: DEFAULT_BROKER_PORTS.parse()?,
            broker_map: BrokerMap::default(),
            data_dir: PathBuf::new(),
            policy: Policy::default(),
            flush: Flush::Sync,
            failover_after: DEFAULT_FAILOVER_AFTER.parse()?,
            park_after: parse_duration(DEFAULT_PARK_AFTER)?,
            storm_batches: true,
            lame_duck: parse_duration(DEFAULT_LAME_DUCK)?,
            grace: parse_duration(DEFAULT_GRACE)?,
            near_memory: parse_size(DEFAULT_NEAR_MEMORY)?,
            min_free: parse_size(DEFAULT_MIN_FREE)?,
            history: parse_duration(DEFAULT_HISTORY)?,
            scrub_rate: parse_size(DEFAULT_SCRUB_RATE)?,
            on_store_failure: OnStoreFailure::Serve,
            adopt_store: false,
            admin: address(DEFAULT_ADMIN)?,
            admin_token_file: None,
            accepts_readable_secrets: false,
            peers: Vec::new(),
            routes_to_peer: None,
            external: None,
            proxy_protocol_from: Networks::default(),
            max_frame: parse_size(DEFAULT_MAX_FRAME)?,
            tls: TlsSettings::default(),
            acl: AclSettings::default(),
            adoption: Adoption::default(),
            journal: JournalSettings::default(),
            expire_after: TopicDurations::off(),
            retry_delays: RetryDelays::all(None),
            max_pending: MaxPending::all(None),
            trusts_clock: false,
            log_format: LogFormat::Text,
            has_own_levels: false,
        })
    }

    /// The same settings with `--journal=false`.
    pub fn without_journal(mut self) -> Self {
        self.journal.is_enabled = false;
        self.journal.is_explicit = true;
        self
    }

    /// The level table that applies instead of each broker's own. It is empty for `off`.
    pub(crate) fn own_levels(&self) -> Option<&[i64]> {
        let levels = &self.policy.delay_levels_ms;
        (self.has_own_levels || *levels != Policy::default().delay_levels_ms).then_some(levels)
    }

    /// Whether the flags show that the brokers or the proxy admit only some clients.
    pub(crate) fn tls_or_acl_restricts(&self) -> bool {
        self.tls.to_brokers.is_some() || self.checks_clients()
    }

    fn checks_clients(&self) -> bool {
        self.tls.client_ca.is_some() || self.acl.rules.is_some() || self.acl.probes
    }

    /// Whether there are peers, and all have a loopback address.
    pub(crate) fn has_only_local_peers(&self) -> bool {
        let is_local =
            |peer: &String| peer.rsplit_once(':').is_some_and(|(host, _)| is_loopback_host(host));
        !self.peers.is_empty() && self.peers.iter().all(is_local)
    }

    /// The files with tokens and keys, and their flags.
    pub(crate) fn secret_files(&self) -> Vec<(&'static str, &Path)> {
        let files = [
            ("--admin-token-file", self.admin_token_file.as_ref()),
            ("--secret-key-file", self.acl.own.as_ref().map(|(_, file)| file)),
            ("--journal-old-secrets", self.journal.old_secrets_file.as_ref()),
            ("--tls-key", self.tls.own.as_ref().map(|it| &it.key)),
            ("--upstream-tls-key", self.tls.to_brokers.as_ref().map(|it| &it.key)),
        ];
        files.into_iter().filter_map(|(flag, file)| Some((flag, file?.as_path()))).collect()
    }

    /// Rejects conflicting settings.
    ///
    /// The default level table is valid with any `--max-delay`, which does not apply to levels. A
    /// custom table that exceeds `--max-delay` is treated as a mistake.
    pub fn check(&self) -> Result<(), Invalid> {
        self.check_ports()?;
        self.check_lent_certificate()?;
        let max = self.policy.max_delay_ms;
        let levels = &self.policy.delay_levels_ms;
        let is_custom = *levels != Policy::default().delay_levels_ms;
        match levels.iter().enumerate().find(|(_, ms)| **ms > max) {
            Some((i, ms)) if is_custom => Err(Invalid(format!(
                "level {} of --delay-levels is {}, which exceeds --max-delay {}; raise \
                 --max-delay or remove the level",
                i + 1,
                Millis(i128::from(*ms)),
                Millis(i128::from(max)),
            ))),
            _ => Ok(()),
        }
    }

    /// Brokers see the proxy's certificate for every client, so the proxy must check the clients.
    fn check_lent_certificate(&self) -> Result<(), Invalid> {
        if self.tls.to_brokers.is_none() || self.checks_clients() || self.has_only_local_clients() {
            return Ok(());
        }
        let why = "--upstream-tls-cert would let any client on another machine use the brokers with \
                   the proxy's certificate; set --tls required and --tls-client-ca, or --acl file if \
                   the brokers have ACL, or keep --listen and --advertise on loopback";
        Err(Invalid(why.to_owned()))
    }

    /// A forwarder or a load balancer can also bring remote clients to a loopback address.
    fn has_only_local_clients(&self) -> bool {
        self.listen.ip().is_loopback()
            && is_loopback_host(&self.advertise)
            && self.external.is_none()
            && self.proxy_protocol_from == Networks::default()
    }

    fn check_ports(&self) -> Result<(), Invalid> {
        let listeners = [("--listen", self.listen), ("--admin", self.admin)];
        if let BrokerPorts::Range(first, last) = self.broker_ports {
            for (flag, address) in listeners {
                if (first..=last).contains(&address.port()) {
                    return Err(Invalid(format!(
                        "the port of {flag} {address} is within --broker-ports {first}-{last}; \
                         choose a port outside that range"
                    )));
                }
            }
        }
        let (listen, admin) = (self.listen.ip(), self.admin.ip());
        for (flag, address) in listeners {
            // Broker ports are bound on the address of --listen.
            let shared =
                address.ip() == listen || listen.is_unspecified() || address.ip().is_unspecified();
            let pinned = self.broker_map.entry_using(address.port());
            if let Some(entry) = pinned.filter(|_| shared) {
                return Err(Invalid(format!(
                    "--broker-map {entry} conflicts with {flag} {address} (a broker uses PORT and \
                     PORT-2); change one of the ports"
                )));
            }
        }
        let shared = listen == admin || listen.is_unspecified() || admin.is_unspecified();
        if shared && self.listen.port() != 0 && self.listen.port() == self.admin.port() {
            return Err(Invalid(format!(
                "--listen {} and --admin {} use the same port; change one of them",
                self.listen, self.admin
            )));
        }
        let own_addresses =
            [self.listen.to_string(), format!("{}:{}", self.advertise, self.listen.port())];
        if let Some(server) = self.namesrv.iter().find(|server| own_addresses.contains(server)) {
            return Err(Invalid(format!(
                "--namesrv {server} is this proxy's own address; set it to the real name server"
            )));
        }
        Ok(())
    }

    /// The name and value of every `serve` flag, in command-line syntax.
    pub fn flags(&self) -> Vec<(&'static str, String)> {
        let ms = |duration: Duration| Millis::from(duration).to_string();
        let levels = &self.policy.delay_levels_ms;
        let token_file = self.admin_token_file.as_ref().map(|file| file.display().to_string());
        let mut flags = vec![
            ("namesrv", self.namesrv.join(";")),
            ("listen", self.listen.to_string()),
            ("advertise", self.advertise.clone()),
            ("broker-ports", self.broker_ports.to_string()),
            ("broker-map", self.broker_map.to_string()),
            ("data-dir", self.data_dir.display().to_string()),
            (
                "delay-levels",
                if levels.is_empty() { "off".to_owned() } else { format_levels(levels) },
            ),
            ("max-delay", Millis(i128::from(self.policy.max_delay_ms)).to_string()),
            ("flush", name_in(&FLUSH_MODES, self.flush)),
            ("bad-delay", name_in(&BAD_DELAY_MODES, self.policy.bad_delay)),
            ("ordered-topics", self.policy.ordered_topics.to_string()),
            ("failover-after", self.failover_after.to_string()),
            ("park-after", ms(self.park_after)),
            ("storm-batches", if self.storm_batches { "on" } else { "off" }.to_owned()),
            ("lame-duck", ms(self.lame_duck)),
            ("grace", ms(self.grace)),
            ("near-memory", Bytes(self.near_memory).to_string()),
            ("min-free", Bytes(self.min_free).to_string()),
            ("history", ms(self.history)),
            ("scrub-rate", Bytes(self.scrub_rate).to_string()),
            ("on-store-failure", name_in(&STORE_FAILURE_MODES, self.on_store_failure)),
            ("adopt-store", self.adopt_store.to_string()),
            ("admin", self.admin.to_string()),
            ("admin-token-file", token_file.unwrap_or_default()),
            ("accept-readable-secrets", self.accepts_readable_secrets.to_string()),
            ("peers", self.peers.join(",")),
            ("route-to-peer", self.routes_to_peer.map(|it| it.to_string()).unwrap_or_default()),
            ("max-frame", Bytes(self.max_frame).to_string()),
            ("expire-after", self.expire_after.to_string()),
            ("retry-delays", self.retry_delays.to_string()),
            ("max-pending", self.max_pending.to_string()),
            ("trust-clock", self.trusts_clock.to_string()),
            ("log-format", name_in(&LOG_FORMATS, self.log_format)),
        ];
        flags.extend(ExternalListener::flags(self.external.as_ref()));
        flags.push(("proxy-protocol-from", self.proxy_protocol_from.to_string()));
        flags.extend(self.tls.flags());
        flags.extend(self.acl.flags());
        flags.extend(self.adoption.flags());
        flags.extend(self.journal.flags());
        flags
    }
}
