//! `serve` and its flags.

pub(crate) mod acl_flags;
mod external_flags;
pub(crate) mod journal_flags;
pub(crate) mod rollout_flags;
pub(crate) mod tls_flags;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};

use super::serve::acl_flags::AclArgs;
use super::serve::external_flags::ExternalArgs;
use super::serve::journal_flags::JournalArgs;
use super::serve::rollout_flags::RolloutArgs;
use super::serve::tls_flags::TlsArgs;
use crate::cli::sources::as_setting;
use crate::cli::value_parsers::{
    List, address, duration_within, new_directory, one_of, size_within,
};
use crate::clock::millis;
use crate::config::broker_map::BrokerMap;
use crate::config::failover::{FailoverAfter, TopicDurations};
use crate::config::max_pending::MaxPending;
use crate::config::retry_delays::RetryDelays;
use crate::config::topics::TopicPatterns;
use crate::config::{
    self, BadDelay, BrokerPorts, Flush, Invalid, LogFormat, OnStoreFailure, Policy, Settings,
};

/// The minimum and maximum of `--max-delay`.
const MAX_DELAY_RANGE: (&str, &str) = ("1s", "3660d");

/// Run the proxy.
///
/// When it accepts delayed messages, the proxy prints `ready namesrv=IP:PORT admin=IP:PORT` as the
/// first line on stdout. Logs go to stderr; RUST_LOG sets the level (default: info). SIGTERM or
/// SIGINT starts a graceful shutdown. SIGHUP reloads certificates, tokens, ACL files and secrets.
///
/// Every flag has an environment variable; the flag takes precedence. Durations use the units ms,
/// s, m, h and d, as in 1h30m. Sizes use B, KiB, MiB, GiB, TiB, KB, MB, GB and TB.
///
/// Exit codes: 0 graceful shutdown, 1 failed, 64 usage error.
#[derive(Debug, Args)]
#[command(
    mut_args(as_setting),
    after_long_help = "\
Example, for clients on the same machine:
  rocketmq-timer-proxy serve --namesrv '10.0.0.1:9876;10.0.0.2:9876' \\
      --data-dir /var/lib/rocketmq-timer-proxy
For clients on other machines:
  rocketmq-timer-proxy serve --namesrv '10.0.0.1:9876;10.0.0.2:9876' \\
      --data-dir /var/lib/rocketmq-timer-proxy --listen 0.0.0.0:9877 --advertise 10.0.0.7
Then set the clients' name server address to 127.0.0.1:9877 or 10.0.0.7:9877. Never list a real
name server as well: a client that uses it bypasses the proxy, and its messages arrive early."
)]
pub(crate) struct ServeArgs {
    /// Addresses of the real name servers, separated by semicolons (quote them for the shell), or
    /// the URL of an address server that lists them, such as `http://HOST:8080/rocketmq/nsaddr`.
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        value_parser = config::address_server::parse_namesrv
    )]
    namesrv: List<String>,

    /// Address that clients use as their name server. The broker ports use the same IP. Port 0
    /// selects a free port.
    #[arg(
        long,
        value_name = "IP:PORT",
        default_value = config::DEFAULT_LISTEN,
        value_parser = address
    )]
    listen: SocketAddr,

    /// Host name or IP address, without a port, that clients get in routes. Required if --listen is
    /// a wildcard such as 0.0.0.0. Java clients before 4.6.0 cannot parse IPv6 addresses [default:
    /// the IP of --listen].
    #[arg(long, value_name = "HOST", value_parser = config::parse_advertise)]
    advertise: Option<String>,

    /// Local port range for proxied broker connections. Each master and slave uses two ports, P and
    /// P-2 (VIP channel), and keeps them across restarts. 0 selects any free ports.
    #[arg(long, value_name = "FIRST-LAST", default_value = config::DEFAULT_BROKER_PORTS)]
    broker_ports: BrokerPorts,

    /// Fixed local ports for specific brokers, for firewalls and port mappings. ID 0 is the master.
    /// PORT is 3 to 65535, inside or outside --broker-ports; PORT-2 is also used [default: none].
    #[arg(
        long,
        value_name = "NAME:ID=PORT[,NAME:ID=PORT]",
        hide_default_value = true,
        default_value = ""
    )]
    broker_map: BrokerMap,

    /// Directory that stores held messages, created if missing. It must be on persistent storage,
    /// and only one process can use it at a time.
    #[arg(long, value_name = "DIR", value_parser = new_directory())]
    data_dir: PathBuf,

    /// Delay of each level (message property DELAY), level 1 first, in the syntax of the brokers'
    /// messageDelayLevel. Unless this is given, each broker's own table applies. "off" leaves
    /// delay levels to the broker.
    #[arg(
        long,
        value_name = "LIST",
        hide_default_value = true,
        default_value = config::DEFAULT_DELAY_LEVELS,
        value_parser = config::parse_delay_levels
    )]
    delay_levels: List<i64>,

    /// Maximum delay, 1s to 3660d. Longer delays are rejected with code 13, unless --bad-delay is
    /// "relay". Does not apply to delay levels.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = config::DEFAULT_MAX_DELAY,
        value_parser = duration_within(MAX_DELAY_RANGE)
    )]
    max_delay: Duration,

    /// When to acknowledge a held message: "sync" after it is synced to disk, "async" before the
    /// sync. With "async", a machine failure loses up to 500ms of acknowledged messages.
    #[arg(
        long,
        value_name = "MODE",
        default_value = config::DEFAULT_FLUSH,
        value_parser = one_of(config::FLUSH_MODES)
    )]
    flush: Flush,

    /// How to handle a delay that is invalid or exceeds --max-delay: "refuse" rejects the send with
    /// code 13; "relay" passes the message to the broker immediately.
    #[arg(
        long,
        value_name = "MODE",
        default_value = config::DEFAULT_BAD_DELAY,
        value_parser = one_of(config::BAD_DELAY_MODES)
    )]
    bad_delay: BadDelay,

    /// Topics with strict ordering (* matches any text, ? one character). Each queue delivers one
    /// message at a time, and a rejected message blocks its queue until it is delivered or parked.
    /// Other queues also deliver in order, but skip past rejected messages. Topics with an order
    /// configuration and messages with a sharding key are always strictly ordered [default: none].
    #[arg(long, value_name = "PATTERN[,PATTERN]", hide_default_value = true, default_value = "")]
    ordered_topics: TopicPatterns,

    /// Deliver a queue's due messages to another broker of the topic after their own broker has
    /// accepted none for this long, 1s to 30d. "off" waits for the original broker. Can be set per
    /// topic, as in `pay-*=off,1m`: the first matching pattern applies, and a value without a
    /// pattern covers all other topics. Strictly ordered queues never fail over.
    #[arg(
        long,
        value_name = "DURATION|off|PATTERN=DURATION,...",
        default_value = config::DEFAULT_FAILOVER_AFTER
    )]
    failover_after: FailoverAfter,

    /// Save a held message in expired/ instead of delivering it more than this long after its due
    /// time, 1s to 30d. Can be set per topic, like --failover-after. A message's own
    /// SCHEDULE_EXPIRE_MS takes precedence.
    #[arg(long, value_name = "DURATION|off|PATTERN=DURATION,...", default_value = "off")]
    expire_after: TopicDurations,

    /// Delays before the retries of a consumer group's failed messages, instead of the broker's
    /// levels, as in `pay-notify=15s 1m 30m,sms-*=5s`. The first matching pattern applies, and its
    /// last delay repeats. The consumers must use the proxy as their name server.
    #[arg(long, value_name = "GROUP=DURATION ...,...", default_value = "off")]
    retry_delays: RetryDelays,

    /// Maximum number of pending messages of each topic at this proxy, as in
    /// `promo-*=5000000,20000000`. Can be set per topic, like --failover-after. Further delayed
    /// sends are rejected with code 2; cancels and replaces are not.
    #[arg(long, value_name = "COUNT|off|PATTERN=COUNT,...", default_value = "off")]
    max_pending: MaxPending,

    /// How long to retry a due message that the broker rejects before parking it, 1s to 30d. Parked
    /// messages stay on disk and are retried every hour, or by `redrive`.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = config::DEFAULT_PARK_AFTER,
        value_parser = duration_within(("1s", "30d"))
    )]
    park_after: Duration,

    /// Deliver messages of a queue that are due together in batches, which 4.x brokers store
    /// several times faster. Consumers see one born time per batch; each message's own is in the
    /// property BORN_TIMESTAMP. With "off", messages arrive without their DELAY property, and
    /// adjacent messages may be reordered while a queue is more than 1s late.
    #[arg(
        long,
        value_name = "MODE",
        default_value = config::DEFAULT_STORM_BATCHES,
        action = ArgAction::Set,
        value_parser = one_of([("on", true), ("off", false)])
    )]
    storm_batches: bool,

    /// During a graceful shutdown, how long the broker ports keep serving after the name server
    /// port closes, up to 1h. With multiple proxies use 40s: clients switch to another proxy when
    /// they refresh their routes, every 30s.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = config::DEFAULT_LAME_DUCK,
        value_parser = duration_within(("0s", "1h"))
    )]
    lame_duck: Duration,

    /// After --lame-duck, how long to wait for in-flight requests before closing connections, up to
    /// 1h. The supervisor's stop timeout must cover both periods, and 65s more if the proxies
    /// advertise host names.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = config::DEFAULT_GRACE,
        value_parser = duration_within(("0s", "1h"))
    )]
    grace: Duration,

    /// Memory limit for messages that are overdue or due within minutes, 64KiB to 1TiB. Other
    /// messages count for a few seconds after they are accepted. Each uses 32 bytes; bodies stay on
    /// disk. At the limit, delayed sends are rejected with code 2.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = config::DEFAULT_NEAR_MEMORY,
        value_parser = size_within(("64KiB", "1TiB"))
    )]
    near_memory: u64,

    /// Minimum free space on the file system of --data-dir, up to 1TiB. Below it, delayed sends are
    /// rejected with code 2 and delivery continues. 0B rejects them only when the disk is full.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = config::DEFAULT_MIN_FREE,
        value_parser = size_within(("0B", "1TiB"))
    )]
    min_free: u64,

    /// How long to keep the history of delivered and cancelled messages, up to 3660d. It uses up to
    /// 12GiB of --data-dir (about 300 million messages), or less if space is low; the oldest
    /// entries are dropped first. 0s disables it; `find` then cannot tell how a message completed.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = config::DEFAULT_HISTORY,
        value_parser = duration_within(("0s", "3660d"))
    )]
    history: Duration,

    /// Bytes of --data-dir to verify per second in the background, to detect corruption before
    /// messages are due, up to 1GiB. 0B disables scrubbing.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = config::DEFAULT_SCRUB_RATE,
        value_parser = size_within(("0B", "1GiB"))
    )]
    scrub_rate: u64,

    /// What to do after a write or sync in --data-dir fails: "serve" rejects delayed sends with
    /// code 2 but keeps relaying and delivering; "exit" shuts down gracefully with exit code 1.
    #[arg(
        long,
        value_name = "MODE",
        default_value = config::DEFAULT_ON_STORE_FAILURE,
        value_parser = one_of(config::STORE_FAILURE_MODES)
    )]
    on_store_failure: OnStoreFailure,

    /// Bind a --data-dir that has another cluster's messages to the cluster of --namesrv, and
    /// deliver them to its brokers of the same names. Without this flag, the proxy neither holds
    /// nor delivers messages with such a directory. Use it for one start only.
    #[arg(long, value_name = "BOOL")]
    adopt_store: bool,

    /// Token file for admin API authentication, reloaded when it changes. Each line is `NAME read
    /// TOKEN`, `NAME full TOKEN`, `NAME team TOKEN TOPIC,TOPIC` or `NAME app TOKEN TOPIC,TOPIC`,
    /// with a token of at least 16 characters. A topic may be a pattern. Without the file, the
    /// proxy generates a token, in the file admin-token of --data-dir. No token is needed if
    /// --admin is a loopback address, and neither ACL nor client certificates are in use.
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,

    /// Start even if every user can read a file with tokens or a key. The container image sets
    /// this, because it has no other users.
    #[arg(long, value_name = "BOOL")]
    accept_readable_secrets: bool,

    /// Admin addresses of the cluster's other proxies, or one DNS name that resolves to all of
    /// them. Lookups, cancels and other admin requests then cover all proxies [default: none].
    #[arg(
        long,
        value_name = "HOST:PORT[,HOST:PORT]",
        value_parser = |text: &str| config::parse_name_servers(&text.replace(',', ";"))
    )]
    peers: Option<List<String>>,

    /// Name ready peers in the routes, so that a client keeps sending when one proxy dies. Java
    /// clients from 4.9.1 on get the proxies in turn, broker by broker. All clients must reach every
    /// proxy's --advertise [default: true, unless proxies share an --advertise, or only some have a
    /// loopback address].
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    route_to_peer: Option<bool>,

    /// Maximum size of a frame from a client or broker, 16MiB to 128MiB. Raise it if they set a
    /// larger com.rocketmq.remoting.frameMaxLength.
    #[arg(
        long,
        value_name = "SIZE",
        default_value = config::DEFAULT_MAX_FRAME,
        value_parser = size_within(("16MiB", "128MiB"))
    )]
    max_frame: u64,

    /// HTTP address for health checks, metrics, the web console and the admin API. Health checks
    /// and metrics have no authentication, so keep it on loopback or a private network.
    #[arg(
        long,
        value_name = "IP:PORT",
        default_value = config::DEFAULT_ADMIN,
        value_parser = address
    )]
    admin: SocketAddr,

    /// Follow this machine's clock even if it jumps or is ahead of the brokers' clocks. Messages
    /// arrive early if it is wrong. Use it only while a broker's clock cannot be corrected.
    #[arg(long, value_name = "BOOL")]
    trust_clock: bool,

    /// Format of the log on stderr: "text", or "json" for one object per line.
    #[arg(
        long,
        value_name = "FORMAT",
        default_value = "text",
        value_parser = one_of(config::LOG_FORMATS)
    )]
    pub(crate) log_format: LogFormat,

    #[command(flatten)]
    external: ExternalArgs,

    #[command(flatten)]
    tls: TlsArgs,

    #[command(flatten)]
    acl: AclArgs,

    #[command(flatten)]
    adoption: RolloutArgs,

    #[command(flatten)]
    journal: JournalArgs,
}

impl ServeArgs {
    /// `is_given` tells by a flag's id whether the operator has set it.
    pub(crate) fn into_settings(
        self,
        is_given: impl Fn(&str) -> bool,
    ) -> Result<Settings, Invalid> {
        let advertise = match self.advertise {
            Some(host) => host,
            None if self.listen.ip().is_unspecified() => {
                return Err(Invalid(format!(
                    "--advertise is required because --listen {} is a wildcard; set it to the \
                     address or host name that clients use to reach this machine",
                    self.listen
                )));
            }
            None => self.listen.ip().to_string(),
        };
        let (tls, acl) = (self.tls.into_settings()?, self.acl.into_settings()?);
        let adoption = self.adoption.into_settings()?;
        let mut settings = Settings {
            namesrv: self.namesrv,
            listen: self.listen,
            advertise,
            broker_ports: self.broker_ports,
            broker_map: self.broker_map,
            data_dir: self.data_dir,
            policy: Policy {
                delay_levels_ms: self.delay_levels,
                max_delay_ms: millis(self.max_delay),
                has_own_max_delay: is_given("max_delay"),
                bad_delay: self.bad_delay,
                ordered_topics: self.ordered_topics,
            },
            flush: self.flush,
            failover_after: self.failover_after,
            park_after: self.park_after,
            storm_batches: self.storm_batches,
            lame_duck: self.lame_duck,
            grace: self.grace,
            near_memory: self.near_memory,
            min_free: self.min_free,
            history: self.history,
            scrub_rate: self.scrub_rate,
            on_store_failure: self.on_store_failure,
            adopt_store: self.adopt_store,
            admin: self.admin,
            admin_token_file: self.admin_token_file,
            accepts_readable_secrets: self.accept_readable_secrets,
            peers: self.peers.unwrap_or_default(),
            routes_to_peer: self.route_to_peer,
            external: None,
            proxy_protocol_from: self.external.proxy_protocol_from.clone(),
            max_frame: self.max_frame,
            tls,
            acl,
            journal: self.journal.into_settings(adoption.mode),
            adoption,
            expire_after: self.expire_after,
            retry_delays: self.retry_delays,
            max_pending: self.max_pending,
            trusts_clock: self.trust_clock,
            log_format: self.log_format,
            has_own_levels: is_given("delay_levels"),
        };
        settings.retry_delays.check(settings.policy.max_delay_ms)?;
        settings.external = self.external.into_listener(&settings)?;
        settings.check()?;
        settings.journal.check(&settings)?;
        settings.journal.check_standbys(&settings.peers)?;
        Ok(settings)
    }
}
