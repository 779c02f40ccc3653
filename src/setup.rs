//! Checks a proxy's settings against its cluster, its network and its peers.
//!
//! These can change while a proxy runs. So `check` prints the findings, and a running proxy repeats
//! the same checks and reports them as conditions.

mod advertise;
mod brokers;
mod clock_monitor;
mod findings;
mod monitor;
mod peers;
mod proxy_stats;

pub(crate) use self::advertise::AdvertiseCheck;
pub(crate) use self::brokers::{check_broker_flags, check_clock};
pub(crate) use self::clock_monitor::ClockMonitor;
pub(crate) use self::findings::{Finding, REQUEST_TIMEOUT, Verdict};
pub(crate) use self::monitor::SetupMonitor;
pub(crate) use self::peers::PeerCheck;
pub(crate) use self::proxy_stats::ProxyStats;
