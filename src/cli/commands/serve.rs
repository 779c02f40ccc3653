//! `serve` and its flags.

pub(crate) mod acl_flags;
pub(crate) mod rollout_flags;
pub(crate) mod tls_flags;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};

use super::serve::acl_flags::Acl;
use super::serve::rollout_flags::Adoption;
use super::serve::tls_flags::Tls;
use crate::cli::value_parsers::{address, duration_within, one_of, size_within};
use crate::config::broker_map::BrokerMap;
use crate::config::failover::FailoverAfter;
use crate::config::topics::TopicPatterns;
use crate::config::{
    self, BadDelay, BrokerPorts, Config, Flush, Invalid, OnStoreFailure, Policy, Settings,
};

/// Shortest and longest `--max-delay`.
const MAX_DELAY_RANGE: (&str, &str) = ("1s", "3660d");

/// Run the proxy.
///
/// The first line on stdout, once messages are accepted, is `ready namesrv=IP:PORT admin=IP:PORT`;
/// logs go to stderr (RUST_LOG sets the level, default info). SIGTERM or SIGINT stops in order.
/// Exit codes: 0 stopped in order, 64 wrong usage, 1 failed.
///
/// Each flag can be set by the environment variable shown with it; the flag wins. Durations are numbers
/// with the units ms, s, m, h and d, such as 1h30m; sizes with B, KiB, MiB, GiB, TiB, KB, MB, GB and TB.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, for clients on the same machine:
  rocketmq-timer-proxy serve --namesrv '10.0.0.1:9876;10.0.0.2:9876' \\
      --data-dir /var/lib/rocketmq-timer-proxy
For clients on other machines:
  rocketmq-timer-proxy serve --namesrv '10.0.0.1:9876;10.0.0.2:9876' \\
      --data-dir /var/lib/rocketmq-timer-proxy --listen 0.0.0.0:9877 --advertise 10.0.0.7
Then set the name-server address of the clients to 127.0.0.1:9877 or 10.0.0.7:9877, and never list
a real name server beside it: a client that falls back to it sends its delayed messages at once.")]
pub(crate) struct Serve {
    /// Addresses of the real name servers, separated by semicolons (quote them for the shell).
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        env = "ROCKETMQ_TIMER_PROXY_NAMESRV",
        hide_env_values = true,
        value_parser = |text: &str| config::parse_name_servers(text).map(NameServers)
    )]
    namesrv: NameServers,

    /// Address on which clients find their name server. Port 0 takes a free port.
    #[arg(
        long,
        value_name = "IP:PORT",
        env = "ROCKETMQ_TIMER_PROXY_LISTEN",
        hide_env_values = true,
        default_value = config::DEFAULT_LISTEN,
        value_parser = address
    )]
    listen: SocketAddr,

    /// Host that routes tell clients to connect to, without a port [default: the IP of --listen].
    /// Required when --listen is a wildcard such as 0.0.0.0. Java clients before 4.6.0 cannot read an IPv6
    /// address.
    #[arg(
        long,
        value_name = "HOST",
        env = "ROCKETMQ_TIMER_PROXY_ADVERTISE",
        hide_env_values = true,
        value_parser = config::parse_advertise
    )]
    advertise: Option<String>,

    /// Local ports that stand for brokers; each broker takes two, P and P-2, and keeps them over
    /// restarts. 0 takes any free ports
    #[arg(
        long,
        value_name = "FIRST-LAST",
        env = "ROCKETMQ_TIMER_PROXY_BROKER_PORTS",
        hide_env_values = true,
        default_value = config::DEFAULT_BROKER_PORTS
    )]
    broker_ports: BrokerPorts,

    /// Ports of certain brokers, from 3 to 65535, in --broker-ports or not; ID 0 is the master. A broker
    /// takes PORT and PORT-2. For firewalls and port maps that are written down [default: none].
    #[arg(
        long,
        value_name = "NAME:ID=PORT[,NAME:ID=PORT]",
        env = "ROCKETMQ_TIMER_PROXY_BROKER_MAP",
        hide_env_values = true,
        hide_default_value = true,
        default_value = ""
    )]
    broker_map: BrokerMap,

    /// Directory of the held messages, created if missing. One process at a time may use it.
    #[arg(
        long,
        value_name = "DIR",
        env = "ROCKETMQ_TIMER_PROXY_DATA_DIR",
        hide_env_values = true,
        default_value = config::DEFAULT_DATA_DIR
    )]
    data_dir: PathBuf,

    /// What the delay levels (property DELAY) mean, level 1 first, in the syntax of the broker's
    /// messageDelayLevel; must agree with the brokers'. "off" leaves levels to the broker.
    #[arg(
        long,
        value_name = "LIST",
        env = "ROCKETMQ_TIMER_PROXY_DELAY_LEVELS",
        hide_env_values = true,
        default_value = config::DEFAULT_DELAY_LEVELS,
        value_parser = |text: &str| config::parse_delay_levels(text).map(Levels)
    )]
    delay_levels: Levels,

    /// Longest delay accepted, 1s to 3660d; longer ones are refused with code 13. Levels are not cut
    /// by it.
    #[arg(
        long,
        value_name = "DURATION",
        env = "ROCKETMQ_TIMER_PROXY_MAX_DELAY",
        hide_env_values = true,
        default_value = config::DEFAULT_MAX_DELAY,
        value_parser = duration_within(MAX_DELAY_RANGE)
    )]
    max_delay: Duration,

    /// When a held message is acknowledged: "sync" after it is on disk, "async" after the write (up
    /// to 500ms of acknowledged messages are lost if the machine fails).
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_FLUSH",
        hide_env_values = true,
        default_value = config::DEFAULT_FLUSH,
        value_parser = one_of([("sync", Flush::Sync), ("async", Flush::Async)])
    )]
    flush: Flush,

    /// What happens to a delay that cannot be read or is too long: "refuse" answers code 13, "relay"
    /// sends the message to the broker at once.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_BAD_DELAY",
        hide_env_values = true,
        default_value = config::DEFAULT_BAD_DELAY,
        value_parser = one_of([("refuse", BadDelay::Refuse), ("relay", BadDelay::Relay)])
    )]
    bad_delay: BadDelay,

    /// Patterns of topics (* any text, ? one character) whose messages go to the broker one at a time
    /// per queue, and wait for one that is refused. Other queues are stored in order, too, but go past
    /// that one. Topics with an order configuration and messages with a sharding key always wait
    /// [default: none].
    #[arg(
        long,
        value_name = "PATTERN[,PATTERN]",
        env = "ROCKETMQ_TIMER_PROXY_ORDERED_TOPICS",
        hide_env_values = true,
        hide_default_value = true,
        default_value = ""
    )]
    ordered_topics: TopicPatterns,

    /// How long a broker must have taken nothing of a queue before another broker of the topic gets its
    /// due messages, 1s to 30d, or "off": they wait for their broker. A list sets it by topic: the first
    /// pattern that matches counts, a bare value is for all other topics. Never for ordered queues.
    #[arg(
        long,
        value_name = "DURATION|off|PATTERN=DURATION,...",
        env = "ROCKETMQ_TIMER_PROXY_FAILOVER_AFTER",
        hide_env_values = true,
        default_value = config::DEFAULT_FAILOVER_AFTER
    )]
    failover_after: FailoverAfter,

    /// How long a due message that the broker refuses is tried again before it is parked, 1s to 30d.
    /// Parked messages are kept and counted, never dropped.
    #[arg(
        long,
        value_name = "DURATION",
        env = "ROCKETMQ_TIMER_PROXY_PARK_AFTER",
        hide_env_values = true,
        default_value = config::DEFAULT_PARK_AFTER,
        value_parser = duration_within(("1s", "30d"))
    )]
    park_after: Duration,

    /// Whether messages of a queue that are due together go to a broker in batches, which it stores several
    /// times as fast. Only what consumers then see unchanged does, but for the born time: a batch has one,
    /// and each message its own in the property BORN_TIMESTAMP. "off": messages arrive without the level
    /// that they were sent with, and a queue that is over 1s late may swap neighbours.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_STORM_BATCHES",
        hide_env_values = true,
        default_value = config::DEFAULT_STORM_BATCHES,
        action = ArgAction::Set,
        value_parser = one_of([("on", true), ("off", false)])
    )]
    storm_batches: bool,

    /// On SIGTERM, how long the broker ports go on serving after the name-server port closed, up to
    /// 1h; clients move to another proxy in this time.
    #[arg(
        long,
        value_name = "DURATION",
        env = "ROCKETMQ_TIMER_PROXY_LAME_DUCK",
        hide_env_values = true,
        default_value = config::DEFAULT_LAME_DUCK,
        value_parser = duration_within(("0s", "1h"))
    )]
    lame_duck: Duration,

    /// After --lame-duck, how long accepted requests may take to be answered before connections are
    /// cut, up to 1h.
    #[arg(
        long,
        value_name = "DURATION",
        env = "ROCKETMQ_TIMER_PROXY_GRACE",
        hide_env_values = true,
        default_value = config::DEFAULT_GRACE,
        value_parser = duration_within(("0s", "1h"))
    )]
    grace: Duration,

    /// Memory for messages due within minutes or overdue, and for others until a file has them, which takes
    /// seconds; 64KiB to 1TiB. Each takes 32 bytes, its body stays on disk. Holds beyond it are refused
    /// with code 2.
    #[arg(
        long,
        value_name = "SIZE",
        env = "ROCKETMQ_TIMER_PROXY_NEAR_MEMORY",
        hide_env_values = true,
        default_value = config::DEFAULT_NEAR_MEMORY,
        value_parser = size_within(("64KiB", "1TiB"))
    )]
    near_memory: u64,

    /// Space that is to stay free on the file system of --data-dir, up to 1TiB: with less, holds are
    /// refused with code 2 while due messages go on leaving. 0B refuses only on a disk that is full.
    #[arg(
        long,
        value_name = "SIZE",
        env = "ROCKETMQ_TIMER_PROXY_MIN_FREE",
        hide_env_values = true,
        default_value = config::DEFAULT_MIN_FREE,
        value_parser = size_within(("0B", "1TiB"))
    )]
    min_free: u64,

    /// How long it is kept what became of a held message: delivered or cancelled, and when. Up to 12GiB of
    /// --data-dir, about 300 million messages; the oldest goes first. 0s: nothing is kept.
    #[arg(
        long,
        value_name = "DURATION",
        env = "ROCKETMQ_TIMER_PROXY_HISTORY",
        hide_env_values = true,
        default_value = config::DEFAULT_HISTORY,
        value_parser = duration_within(("0s", "3660d"))
    )]
    history: Duration,

    /// How much of --data-dir is read again each second to find damage early, up to 1GiB. 0B: nothing is.
    #[arg(
        long,
        value_name = "SIZE",
        env = "ROCKETMQ_TIMER_PROXY_SCRUB_RATE",
        hide_env_values = true,
        default_value = config::DEFAULT_SCRUB_RATE,
        value_parser = size_within(("0B", "1GiB"))
    )]
    scrub_rate: u64,

    /// What happens when a write or sync of --data-dir fails: "serve" refuses holds with code 2 and
    /// goes on with everything else, "exit" stops in order with exit code 1.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_ON_STORE_FAILURE",
        hide_env_values = true,
        default_value = config::DEFAULT_ON_STORE_FAILURE,
        value_parser = one_of([("serve", OnStoreFailure::Serve), ("exit", OnStoreFailure::Exit)])
    )]
    on_store_failure: OnStoreFailure,

    /// Give the messages of --data-dir to the cluster of --namesrv, where they were for another one.
    /// Without it such a directory holds and delivers nothing. For one start: take it out again.
    #[arg(
        long,
        env = "ROCKETMQ_TIMER_PROXY_ADOPT_STORE",
        hide_env_values = true,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true"
    )]
    adopt_store: bool,

    /// Who may see held messages and change them: a file with lines NAME read TOKEN and NAME full TOKEN. It is
    /// read again while the proxy runs. Without it anybody on this machine may, if --admin is a loopback
    /// address, and nobody otherwise.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE",
        hide_env_values = true
    )]
    admin_token_file: Option<PathBuf>,

    /// Admin addresses of the other proxies of this cluster, or one name that stands for all of them: a question
    /// about held messages to any of them is answered for all [default: none].
    #[arg(
        long,
        value_name = "HOST:PORT[,HOST:PORT]",
        env = "ROCKETMQ_TIMER_PROXY_PEERS",
        hide_env_values = true,
        value_parser = |text: &str| config::parse_name_servers(&text.replace(',', ";")).map(Peers)
    )]
    peers: Option<Peers>,

    /// Largest frame that is taken from clients and brokers, 16MiB to 128MiB: as much as those allow that were
    /// given a com.rocketmq.remoting.frameMaxLength of their own.
    #[arg(
        long,
        value_name = "SIZE",
        env = "ROCKETMQ_TIMER_PROXY_MAX_FRAME",
        hide_env_values = true,
        default_value = config::DEFAULT_MAX_FRAME,
        value_parser = size_within(("16MiB", "128MiB"))
    )]
    max_frame: u64,

    /// Address of health, metrics and held messages over HTTP. Health and metrics have no access control:
    /// keep it private.
    #[arg(
        long,
        value_name = "IP:PORT",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN",
        hide_env_values = true,
        default_value = config::DEFAULT_ADMIN,
        value_parser = address
    )]
    admin: SocketAddr,

    #[command(flatten)]
    tls: Tls,

    #[command(flatten)]
    acl: Acl,

    #[command(flatten)]
    adoption: Adoption,
}

/// Named types, since clap takes a `Vec` for a flag that may be given several times.
#[derive(Debug, Clone)]
struct NameServers(Vec<String>);

/// As [`NameServers`], since clap takes lists apart.
#[derive(Debug, Clone)]
struct Peers(Vec<String>);

#[derive(Debug, Clone)]
struct Levels(Vec<i64>);

impl Serve {
    pub(crate) fn into_settings(self) -> Result<Settings, Invalid> {
        let advertise = match self.advertise {
            Some(host) => host,
            None if self.listen.ip().is_unspecified() => {
                return Err(Invalid(format!(
                    "--advertise is required, since --listen {} is a wildcard: give the address or \
                     name under which clients reach this machine",
                    self.listen
                )));
            }
            None => self.listen.ip().to_string(),
        };
        let config = Config {
            namesrv: self.namesrv.0,
            listen: self.listen,
            advertise,
            broker_ports: self.broker_ports,
            broker_map: self.broker_map,
            data_dir: self.data_dir,
            policy: Policy {
                delay_levels_ms: self.delay_levels.0,
                max_delay_ms: i64::try_from(self.max_delay.as_millis()).unwrap_or(i64::MAX),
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
        };
        config.check()?;
        let mut settings = Settings::from(config);
        settings.admin_token_file = self.admin_token_file;
        settings.peers = self.peers.map(|Peers(peers)| peers).unwrap_or_default();
        settings.max_frame = self.max_frame;
        settings.tls = self.tls.into_settings()?;
        settings.acl = self.acl.into_settings()?;
        settings.adoption = self.adoption.into_settings()?;
        Ok(settings)
    }
}
