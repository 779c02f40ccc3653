//! `check`: tests whether the proxy can run on this machine with the given `serve` flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;

use crate::acl::{Acl, Grant};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::units::Bytes as Size;
use crate::config::{BrokerPorts, Settings};
use crate::disk::Disk;
use crate::disk::filesystem_type::Kind;
use crate::metrics::Metrics;
use crate::net::tls::Tls;
use crate::remoting::code::request::{
    GET_BROKER_CLUSTER_INFO, GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO,
};
use crate::remoting::command::Command;
use crate::remoting::route::broker_addresses;
use crate::upstream::broker_config::{self, BrokerConfig, Signatures};
use crate::upstream::client::Client;
use crate::upstream::connect_options::Line;
use crate::util::text::plural;

const PATIENCE: Duration = Duration::from_secs(3);
const SYNCS: u32 = 20;
/// Slower syncs cause a warning, because synchronous producers wait for each one.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// Enough file descriptors for a small producer group.
const FEW_FILES: u64 = 4_096;
/// More skew causes a warning, because it makes messages early or late by the same amount.
const CLOCK_MS: i64 = 5_000;

/// Prints one line per check.
struct Findings {
    /// Whether any check has failed.
    failed: bool,
}

impl Findings {
    fn well(&self, what: &str, found: impl std::fmt::Display) {
        say!("ok    {what}: {found}");
    }

    fn warn(&self, what: &str, found: impl std::fmt::Display) {
        say!("warn  {what}: {found}");
    }

    fn fail(&mut self, what: &str, found: impl std::fmt::Display) {
        self.failed = true;
        say!("bad   {what}: {found}");
    }
}

/// Runs all checks. The exit code is 1 if any of them fails.
pub(crate) async fn check(settings: Settings) -> anyhow::Result<ExitCode> {
    let mut found = Findings { failed: false };
    let config = &settings.config;
    let line = match Tls::read(&settings.tls) {
        Ok(tls) => {
            tls.worries().for_each(|why| found.warn("certificates", why));
            Line { tls: tls.upstream, account: None }
        }
        Err(why) => {
            found.fail("certificates", why);
            // Stop here instead of falling back to plaintext connections.
            return Ok(ExitCode::FAILURE);
        }
    };
    let account = match Acl::read(&settings.acl) {
        Ok(acl) => acl.own,
        Err(why) => {
            found.fail("accounts", why);
            None
        }
    };
    let mut masters = std::collections::BTreeMap::new();
    for address in &config.namesrv {
        match brokers(address, &line).await {
            Ok(brokers) => {
                found.well(&format!("name server {address}"), plural(brokers.len(), "broker"));
                masters.extend(brokers);
            }
            Err(err) => {
                found.fail(&format!("name server {address}"), format!("{err:#}{}", line.hint()));
            }
        }
    }
    for (name, address) in &masters {
        look_at_broker(&mut found, name, address, &line).await;
        if account.is_some() {
            let line = Line { account: account.clone(), ..line.clone() };
            look_at_account(&mut found, name, address, &line).await;
        }
    }
    look_at_ports(&mut found, &settings, masters.len()).await;
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    match files {
        FEW_FILES.. => found.well("open files", files),
        _ => found.warn("open files", format!("only {files}; raise ulimit -n for many clients")),
    }
    let (dir, min_free) = (config.data_dir.clone(), config.min_free);
    let disk = tokio::task::spawn_blocking(move || look_at_disk(&dir, min_free)).await?;
    match disk {
        Ok((dir, free, sync)) => {
            let (what, free_text) = (format!("disk of {}", dir.display()), Size(free));
            if free < min_free {
                let least = Size(min_free);
                found.fail(&what, format!("{free_text} free, but --min-free is {least}"));
            } else if Kind::of(&dir).is_ok_and(|kind| kind != Kind::Lasting) {
                found.warn(&what, "the storage is not persistent; use a disk or a volume");
            } else if sync > SLOW_SYNC {
                found.warn(
                    &what,
                    format!("a sync takes {sync:?}, and every delayed send waits for one"),
                );
            } else {
                found.well(&what, format!("{free_text} free, a sync takes {sync:?}"));
            }
        }
        Err(err) => found.fail("disk", format!("{err:#}")),
    }
    Ok(if found.failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Returns the name and address of each master broker registered with a name server.
async fn brokers(address: &str, line: &Line) -> anyhow::Result<Vec<(String, String)>> {
    let client = Client::connect_over(address, PATIENCE, &Metrics::new(), line).await?;
    let ask = Command::request(GET_BROKER_CLUSTER_INFO, &[], Bytes::new());
    let answer = client.request(ask, PATIENCE).await?;
    let brokers =
        broker_addresses(&answer.body).context("the server is not a RocketMQ name server")?;
    let masters = brokers.into_iter().filter(|(broker, _)| broker.id == 0);
    Ok(masters.map(|(broker, address)| (broker.name, address)).collect())
}

/// Checks that the broker accepts the proxy's account. [`check_broker`] reports connection errors.
async fn look_at_account(found: &mut Findings, name: &str, address: &str, line: &Line) {
    let what = format!("--access-key at broker {name}");
    let ask = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
    let Ok(client) = Client::connect_over(address, PATIENCE, &Metrics::new(), line).await else {
        return;
    };
    let ask = client.signed(ask, Some(Grant::for_operator()));
    let Ok(answer) = client.request(ask, PATIENCE).await else { return };
    match BrokerConfig::of(&answer).map(|config| config.signatures) {
        Some(Signatures::Checked(words)) => found.fail(&what, words),
        None => found.warn(&what, format!("not verified: {}", answer.remark())),
        Some(_) => found.well(&what, "accepted"),
    }
}

async fn look_at_broker(found: &mut Findings, name: &str, address: &str, line: &Line) {
    let what = format!("broker {name} at {address}");
    let asked = async {
        let client = Client::connect_over(address, PATIENCE, &Metrics::new(), line).await?;
        let ask = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
        let answer = client.request(ask, PATIENCE).await?;
        let ask = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
        let config = BrokerConfig::of(&client.request(ask, PATIENCE).await?);
        anyhow::Ok((answer, config.unwrap_or_default().signatures))
    };
    let asked = asked.await;
    if let Ok((_, Signatures::WhiteListed)) = &asked {
        found.warn(&what, broker_config::WHITE_LISTED);
    }
    match asked {
        Err(err) => found.fail(&what, format!("{err:#}{}", line.hint())),
        Ok((answer, _)) => match clock_of(&answer.body) {
            None => found.well(&what, "reachable"),
            Some(theirs_ms) => {
                let ahead_ms = SystemClock::new().wall_ms() - theirs_ms;
                match ahead_ms.abs() < CLOCK_MS {
                    true => found.well(&what, "reachable, clocks in sync"),
                    false => {
                        let seconds = ahead_ms / 1_000;
                        found.warn(
                            &what,
                            format!(
                                "the local clock differs from the broker's by {seconds:+} s; \
                                 synchronize both with NTP"
                            ),
                        );
                    }
                }
            }
        },
    }
}

/// Derives the broker's current time from its boot time and uptime.
fn clock_of(body: &[u8]) -> Option<EpochMs> {
    let info: serde_json::Value = serde_json::from_slice(body).ok()?;
    let table = &info["table"];
    let begun_ms: EpochMs = table["bootTimestamp"].as_str()?.parse().ok()?;
    let runtime = table["runtime"].as_str()?;
    let mut numbers =
        runtime.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse::<i64>().ok());
    let [days, hours, minutes, seconds] = std::array::from_fn(|_| numbers.next());
    Some(begun_ms + 1_000 * (((days? * 24 + hours?) * 60 + minutes?) * 60 + seconds?))
}

async fn look_at_ports(found: &mut Findings, settings: &Settings, brokers: usize) {
    let config = &settings.config;
    for (flag, address) in [("--listen", config.listen), ("--admin", config.admin)] {
        match TcpListener::bind(address).await {
            Ok(_) => found.well(&format!("{flag} {address}"), "free"),
            Err(err) => found.fail(&format!("{flag} {address}"), err),
        }
    }
    if let BrokerPorts::Range(first, last) = config.broker_ports {
        let (mut free, wanted) = (0, 2 * brokers.max(1));
        for port in first..=last {
            free += usize::from(
                TcpListener::bind(SocketAddr::new(config.listen.ip(), port)).await.is_ok(),
            );
            if free >= wanted {
                break;
            }
        }
        let what = format!("--broker-ports {first}-{last}");
        match free >= wanted {
            true if brokers == 0 => found.well(&what, "has free ports"),
            true => {
                found.well(&what, format!("enough free ports for {}", plural(brokers, "broker")))
            }
            false => found.fail(&what, format!("needs {wanted} free ports, but has {free}")),
        }
    }
}

/// Returns `dir` or its nearest existing ancestor, its free bytes and its mean sync latency.
fn look_at_disk(dir: &Path, min_free: u64) -> anyhow::Result<(PathBuf, u64, Duration)> {
    let there = dir.ancestors().find(|dir| dir.as_os_str().is_empty() || dir.exists());
    let there = match there {
        Some(there) if !there.as_os_str().is_empty() => there,
        _ => Path::new("."),
    };
    let named = || format!("{}", there.display());
    let free = Disk::default().free(there).with_context(named)?;
    if free < min_free {
        return Ok((there.to_path_buf(), free, Duration::ZERO));
    }
    let path = there.join(".rocketmq-timer-proxy-check");
    let clock = SystemClock::new();
    let timed = || {
        let mut file = std::fs::File::create(&path)?;
        let start = clock.monotonic();
        for _ in 0..SYNCS {
            std::io::Write::write_all(&mut file, &[1; 4096])?;
            file.sync_data()?;
        }
        Ok::<_, std::io::Error>(clock.monotonic().saturating_sub(start) / SYNCS)
    };
    let took = timed();
    // The file may not have been created.
    let _gone = std::fs::remove_file(&path);
    Ok((there.to_path_buf(), free, took.with_context(named)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_tells_its_clock() {
        let body = br#"{"table":{"bootTimestamp":"1800000000000","runtime":"[ 1 days, 2 hours, 3 minutes, 4 seconds ]"}}"#;
        assert_eq!(clock_of(body), Some(1_800_000_000_000 + 93_784_000));
        for body in ["", "{}", r#"{"table":{"bootTimestamp":"1","runtime":"[ 1 days ]"}}"#] {
            assert_eq!(clock_of(body.as_bytes()), None, "{body}");
        }
    }
}
