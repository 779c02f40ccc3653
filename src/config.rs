//! The validated configuration and its defaults. Does not depend on clap.
//!
//! Built by [`crate::cli`]. The parsers are defined here with their types, so that a value has the
//! same meaning wherever it is used.

pub mod acl;
pub(crate) mod address_server;
pub mod adoption;
pub mod broker_map;
pub(crate) mod default_name;
pub(crate) mod external;
pub mod failover;
pub(crate) mod journal;
pub(crate) mod max_pending;
mod pattern_rules;
pub(crate) mod retry_delays;
mod settings;
pub mod times;
pub mod tls;
pub(crate) mod topic_scope;
pub mod topics;
pub mod units;

pub use settings::Settings;
use topics::TopicPatterns;
use units::parse_duration;

/// Default of `--listen`.
pub const DEFAULT_LISTEN: &str = "127.0.0.1:9877";
/// Default of `--broker-ports`.
pub const DEFAULT_BROKER_PORTS: &str = "20000-20999";
/// Default of `--delay-levels`: the table of a stock broker.
pub const DEFAULT_DELAY_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
/// Default of `--max-delay`.
pub const DEFAULT_MAX_DELAY: &str = "3660d";
/// Default of `--flush`.
pub const DEFAULT_FLUSH: &str = "sync";
/// Default of `--bad-delay`.
pub const DEFAULT_BAD_DELAY: &str = "refuse";
/// Default of `--failover-after`.
pub const DEFAULT_FAILOVER_AFTER: &str = "off";
/// Default of `--storm-batches`.
pub const DEFAULT_STORM_BATCHES: &str = "on";
/// Default of `--park-after`.
pub const DEFAULT_PARK_AFTER: &str = "15m";
/// Default of `--lame-duck`.
pub const DEFAULT_LAME_DUCK: &str = "0s";
/// Default of `--grace`.
pub const DEFAULT_GRACE: &str = "10s";
/// Default of `--near-memory`.
pub const DEFAULT_NEAR_MEMORY: &str = "128MiB";
/// Default of `--min-free`: about two minutes of 10,000 messages of 1 KiB per second, which gives
/// an operator time to react.
pub const DEFAULT_MIN_FREE: &str = "2GiB";
/// Default of `--history`.
pub const DEFAULT_HISTORY: &str = "3d";
/// Default of `--scrub-rate`, per second.
pub const DEFAULT_SCRUB_RATE: &str = "4MiB";
/// Default of `--on-store-failure`.
pub const DEFAULT_ON_STORE_FAILURE: &str = "serve";
/// Default of `--max-frame`: the limit of stock clients and brokers.
pub(crate) const DEFAULT_MAX_FRAME: &str = "16MiB";
/// Default of `--admin`.
pub const DEFAULT_ADMIN: &str = "127.0.0.1:9878";

/// Brokers do not limit the number of delay levels, but a longer list is probably a mistake.
const MAX_LEVELS: usize = 256;

/// An invalid value or combination of values. The message says what is expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// Local ports for broker endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerPorts {
    /// Any free ports.
    Any,
    /// An inclusive range.
    Range(u16, u16),
}

/// When a hold is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    /// After the sync.
    Sync,
    /// After the write; synced every 500 ms.
    Async,
}

/// What to do when a write or sync of the data directory has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnStoreFailure {
    /// Reject delayed sends, but keep relaying and delivering.
    Serve,
    /// Shut down gracefully with exit code 1.
    Exit,
}

/// The format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Text,
    /// One object per line.
    Json,
}

/// What to do with a delay that is invalid or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BadDelay {
    /// Reject the send with code 13.
    Refuse,
    /// Relay the send to the broker and count it in `intercept_relayed`.
    Relay,
}

/// The rules that decide whether a send is relayed, held or rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The delay of each level in milliseconds, level 1 first. If empty, sends with a level are
    /// relayed. `max_delay_ms` does not apply to levels. If this is the default table, a running
    /// proxy applies each broker's own instead.
    pub delay_levels_ms: Vec<i64>,
    /// The maximum delay in milliseconds.
    pub max_delay_ms: i64,
    /// Whether `--max-delay` was given. No delay within it is then taken for a mistaken unit.
    pub has_own_max_delay: bool,
    /// How to handle invalid or too long delays (P1, P3 and P12 in docs/design/rule-tests.md).
    pub bad_delay: BadDelay,
    /// Topics with strict ordering (P8), in addition to topics with an order configuration and
    /// messages with a sharding key.
    pub ordered_topics: TopicPatterns,
}

impl Default for Policy {
    fn default() -> Self {
        const S: i64 = 1_000;
        const M: i64 = 60 * S;
        const H: i64 = 60 * M;
        let minutes = (1..=10).chain([20, 30]).map(|m| m * M);
        Self {
            delay_levels_ms: [S, 5 * S, 10 * S, 30 * S]
                .into_iter()
                .chain(minutes)
                .chain([H, 2 * H])
                .collect(),
            max_delay_ms: 3_660 * 24 * H,
            has_own_max_delay: false,
            bad_delay: BadDelay::Refuse,
            ordered_topics: TopicPatterns::default(),
        }
    }
}

// === Value parsers ===

pub(crate) const FLUSH_MODES: [(&str, Flush); 2] = [("sync", Flush::Sync), ("async", Flush::Async)];
pub(crate) const LOG_FORMATS: [(&str, LogFormat); 2] =
    [("text", LogFormat::Text), ("json", LogFormat::Json)];
pub(crate) const BAD_DELAY_MODES: [(&str, BadDelay); 2] =
    [("refuse", BadDelay::Refuse), ("relay", BadDelay::Relay)];
pub(crate) const STORE_FAILURE_MODES: [(&str, OnStoreFailure); 2] =
    [("serve", OnStoreFailure::Serve), ("exit", OnStoreFailure::Exit)];

/// The name of a mode, from the table with which its flag is parsed.
fn name_in<T: PartialEq>(modes: &[(&str, T)], mode: T) -> String {
    modes.iter().find(|(_, it)| *it == mode).map_or("", |(name, _)| *name).to_owned()
}

impl std::str::FromStr for BrokerPorts {
    type Err = Invalid;

    /// Parses `20000-20999`, or `0` for any free ports. A range must fit at least one broker: a
    /// port P and its VIP channel port P-2.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        if text == "0" {
            return Ok(Self::Any);
        }
        let range = text.split_once('-').and_then(|(first, last)| {
            let (first, last) = (parse_port(first)?, parse_port(last)?);
            (first.checked_add(2)? <= last).then_some(Self::Range(first, last))
        });
        range.ok_or_else(|| {
            Invalid(
                "expected a range FIRST-LAST of at least 3 ports from 1 to 65535 (a broker uses P \
                 and P-2), such as 20000-20999, or 0 for any free ports"
                    .to_owned(),
            )
        })
    }
}

impl std::fmt::Display for BrokerPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Any => f.write_str("0"),
            Self::Range(first, last) => write!(f, "{first}-{last}"),
        }
    }
}

/// Parses a nonzero port that consists only of digits.
fn parse_port(text: &str) -> Option<u16> {
    let plain = text.bytes().all(|b| b.is_ascii_digit());
    text.parse().ok().filter(|port| plain && *port > 0)
}

/// Whether `text` is `host:port`, where the host is a name or an IP address.
pub(crate) fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, digits)| {
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_ip6 = |host: &str| host.parse::<std::net::Ipv6Addr>().is_ok();
        parse_port(digits).is_some() && (is_host(host) || bracketed.is_some_and(is_ip6))
    })
}

/// Parses a semicolon-separated `host:port` list, as clients do, and removes duplicates.
pub fn parse_name_servers(text: &str) -> Result<Vec<String>, Invalid> {
    let mut servers = Vec::new();
    // Clients accept a trailing semicolon.
    for (i, server) in text.trim_end_matches(';').split(';').enumerate() {
        if !is_address(server) {
            return Err(Invalid(format!(
                "address {} ({server:?}) is not HOST:PORT; use a host name or IP address, and \
                 separate addresses with semicolons, as in 10.0.0.1:9876;10.0.0.2:9876",
                i + 1
            )));
        }
        if !servers.iter().any(|known: &String| known.eq_ignore_ascii_case(server)) {
            servers.push(server.to_owned());
        }
    }
    Ok(servers)
}

/// Parses the host to advertise in routes: a name or a non-wildcard IP address, without a port.
pub fn parse_advertise(text: &str) -> Result<String, Invalid> {
    // Accept an IPv6 address in brackets, as in a URL.
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let text = bare.filter(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok()).unwrap_or(text);
    match text.parse::<std::net::IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(Invalid(
            "clients cannot connect to a wildcard address; use the address or host name at which \
             they reach this machine"
                .to_owned(),
        )),
        Ok(_) => Ok(text.to_owned()),
        Err(_) if is_host(text) => Ok(text.to_owned()),
        Err(_) => Err(Invalid(
            "expected an IP address or host name without a scheme or port, such as 10.0.0.7"
                .to_owned(),
        )),
    }
}

/// Whether `host` is `localhost` or a loopback address, which may be in brackets.
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn is_host(text: &str) -> bool {
    let letter = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
    // `127.0.1` and `10.0.0.256` are mistyped addresses: top-level domains are never numeric.
    let domain = text.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_number = domain.bytes().all(|b| b.is_ascii_digit());
    let is_ip4 = text.parse::<std::net::Ipv4Addr>().is_ok();
    text.len() <= 253 && text.bytes().all(letter) && (!is_number || is_ip4)
}

/// Parses the broker's `messageDelayLevel` syntax into milliseconds: space-separated numbers with
/// the unit s, m, h or d, in any order. `off` gives an empty table.
pub fn parse_delay_levels(text: &str) -> Result<Vec<i64>, Invalid> {
    if text == "off" {
        return Ok(Vec::new());
    }
    let allowed = "expected off, or space-separated numbers with the unit s, m, h or d, such as \"1s 5s 10s \
         1m 1h\"";
    let levels: Vec<_> = text.split(' ').filter(|level| !level.is_empty()).collect();
    if levels.is_empty() {
        return Err(Invalid(format!("the table is empty; {allowed}")));
    }
    if levels.len() > MAX_LEVELS {
        let count = levels.len();
        return Err(Invalid(format!("{count} levels exceed the maximum of {MAX_LEVELS}")));
    }
    let mut table = Vec::with_capacity(levels.len());
    for (i, level) in levels.into_iter().enumerate() {
        let one_unit = level.bytes().filter(u8::is_ascii_alphabetic).count() == 1;
        let read = parse_duration(level).ok().filter(|_| one_unit && !level.contains(['.', 'w']));
        match read.and_then(|read| i64::try_from(read.as_millis()).ok()) {
            Some(ms) => table.push(ms),
            None => return Err(Invalid(format!("level {} is {level:?}; {allowed}", i + 1))),
        }
    }
    Ok(table)
}

/// The inverse of [`parse_delay_levels`], for a table that is not empty.
pub(crate) fn format_levels(levels: &[i64]) -> String {
    levels.iter().map(|ms| format_level(*ms)).collect::<Vec<_>>().join(" ")
}

/// Formats a delay level in the broker's syntax: one number and one unit.
fn format_level(ms: i64) -> String {
    let seconds = ms / 1_000;
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let exact = units.into_iter().find(|(_, unit)| seconds != 0 && seconds % unit == 0);
    let (unit, unit_secs) = exact.unwrap_or(("s", 1));
    format!("{}{unit}", seconds / unit_secs)
}

#[cfg(test)]
mod tests;
