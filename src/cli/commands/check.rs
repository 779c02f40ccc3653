//! `check`: tests whether the proxy can run on this machine with the given `serve` flags.

mod broker_settings;
mod journal;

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
use crate::config::address_server::AddressServerUrl;
use crate::config::units::Bytes as Size;
use crate::config::{BrokerPorts, Config, Settings};
use crate::disk::Disk;
use crate::disk::filesystem_type::FilesystemType;
use crate::metrics::Metrics;
use crate::net::tls::Tls;
use crate::remoting::code::request::{
    GET_BROKER_CLUSTER_INFO, GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO,
};
use crate::remoting::command::Command;
use crate::remoting::route::broker_addresses;
use crate::upstream::UpstreamError;
use crate::upstream::address_server::{self, OwnAddress};
use crate::upstream::broker_config::{self, BrokerAclMode, BrokerConfig};
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::util::text::plural;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const SYNC_SAMPLES: u32 = 20;
/// Slower syncs cause a warning, because synchronous producers wait for each one.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// Enough file descriptors for a small producer group.
const MIN_OPEN_FILES: u64 = 4_096;
/// More skew causes a warning, because it makes messages early or late by the same amount.
const MAX_CLOCK_SKEW_MS: i64 = 5_000;

/// Prints one line per check.
struct CheckReport {
    /// Whether any check has failed.
    failed: bool,
}

impl CheckReport {
    fn pass(&self, subject: &str, detail: impl std::fmt::Display) {
        say!("ok    {subject}: {detail}");
    }

    fn warn(&self, subject: &str, detail: impl std::fmt::Display) {
        say!("warn  {subject}: {detail}");
    }

    fn fail(&mut self, subject: &str, detail: impl std::fmt::Display) {
        self.failed = true;
        say!("bad   {subject}: {detail}");
    }
}

/// Runs all checks. The exit code is 1 if any of them fails.
pub(crate) async fn check(settings: Settings) -> anyhow::Result<ExitCode> {
    let mut report = CheckReport { failed: false };
    let config = &settings.config;
    let options = match Tls::read(&settings.tls) {
        Ok(tls) => {
            tls.expiry_warnings().for_each(|why| report.warn("certificates", why));
            ConnectOptions { tls: tls.upstream, account: None }
        }
        Err(why) => {
            report.fail("certificates", why);
            // Stop here instead of falling back to plaintext connections.
            return Ok(ExitCode::FAILURE);
        }
    };
    let account = match Acl::read(&settings.acl) {
        Ok(acl) => acl.account,
        Err(why) => {
            report.fail("accounts", why);
            None
        }
    };
    let mut masters = std::collections::BTreeMap::new();
    for address in &name_servers(&mut report, config).await {
        match brokers(address, &options).await {
            Ok(brokers) => {
                report.pass(&format!("name server {address}"), plural(brokers.len(), "broker"));
                masters.extend(brokers);
            }
            Err(err) => {
                report.fail(&format!("name server {address}"), describe_failure(&err, &options));
            }
        }
    }
    for (name, address) in &masters {
        check_broker(&mut report, name, address, &options).await;
        let options = ConnectOptions { account: account.clone(), ..options.clone() };
        if account.is_some() {
            check_account(&mut report, name, address, &options).await;
        }
        broker_settings::check_settings(&report, name, address, &options, &settings).await;
    }
    let signed = ConnectOptions { account, ..options };
    journal::check_journal(&mut report, &settings, &masters, &signed).await;
    check_ports(&mut report, &settings, masters.len()).await;
    check_open_files(&report);
    let (dir, min_free) = (config.data_dir.clone(), config.min_free);
    let disk = tokio::task::spawn_blocking(move || check_disk(&dir, min_free)).await?;
    match disk {
        Ok((dir, free, sync)) => {
            let (subject, free_text) = (format!("disk of {}", dir.display()), Size(free));
            if free < min_free {
                let min_text = Size(min_free);
                report.fail(&subject, format!("{free_text} free, but --min-free is {min_text}"));
            } else if FilesystemType::of(&dir).is_ok_and(|kind| kind != FilesystemType::Persistent)
            {
                report.warn(&subject, "the storage is not persistent; use a disk or a volume");
            } else if sync > SLOW_SYNC {
                report.warn(
                    &subject,
                    format!("a sync takes {sync:.1?}, and every delayed send waits for one"),
                );
            } else {
                report.pass(&subject, format!("{free_text} free, a sync takes {sync:.1?}"));
            }
        }
        Err(err) => report.fail("disk", format!("{err:#}")),
    }
    Ok(if report.failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The addresses in `--namesrv`, or those that its address server lists.
async fn name_servers(report: &mut CheckReport, config: &Config) -> Vec<String> {
    let Ok(Some(url)) = AddressServerUrl::of(&config.namesrv) else {
        return config.namesrv.clone();
    };
    let subject = format!("address server {url}");
    let own = OwnAddress { listen: config.listen, advertise: config.advertise.clone() };
    let result = address_server::fetch(&url, Some(&own)).await;
    match &result {
        Ok(addresses) => report.pass(&subject, addresses.join(";")),
        Err(err) => report.fail(&subject, format!("{err:#}")),
    }
    result.unwrap_or_default()
}

fn check_open_files(report: &CheckReport) {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    match files {
        MIN_OPEN_FILES.. => report.pass("open files", files),
        _ => report.warn("open files", format!("only {files}; raise ulimit -n for many clients")),
    }
}

/// Returns the name and address of each master broker registered with a name server.
async fn brokers(address: &str, options: &ConnectOptions) -> anyhow::Result<Vec<(String, String)>> {
    let client = Client::connect_with(address, REQUEST_TIMEOUT, &Metrics::new(), options).await?;
    let request = Command::request(GET_BROKER_CLUSTER_INFO, &[], Bytes::new());
    let response = client.request(request, REQUEST_TIMEOUT).await?;
    let brokers =
        broker_addresses(&response.body).context("the server is not a RocketMQ name server")?;
    let masters = brokers.into_iter().filter(|(broker, _)| broker.id == 0);
    Ok(masters.map(|(broker, address)| (broker.name, address)).collect())
}

/// Checks that the broker accepts the proxy's account. [`check_broker`] reports connection errors.
async fn check_account(
    report: &mut CheckReport,
    name: &str,
    address: &str,
    options: &ConnectOptions,
) {
    let subject = format!("--access-key at broker {name}");
    let request = Command::request(GET_BROKER_CONFIG, &[], Bytes::new());
    let Ok(client) = Client::connect_with(address, REQUEST_TIMEOUT, &Metrics::new(), options).await
    else {
        return;
    };
    let request = client.sign(request, Some(Grant::for_operator()));
    let Ok(response) = client.request(request, REQUEST_TIMEOUT).await else { return };
    match BrokerConfig::from_response(&response).map(|config| config.acl) {
        Some(BrokerAclMode::Enforced(remark)) => report.fail(&subject, remark),
        None => report.warn(&subject, format!("not verified: {}", response.remark())),
        Some(_) => report.pass(&subject, "accepted"),
    }
}

/// Suggests TLS only if the server accepted the connection.
fn describe_failure(err: &anyhow::Error, options: &ConnectOptions) -> String {
    match err.downcast_ref() {
        Some(UpstreamError::Connect { .. }) => format!("{err:#}"),
        _ => format!("{err:#}{}", options.hint()),
    }
}

async fn check_broker(
    report: &mut CheckReport,
    name: &str,
    address: &str,
    options: &ConnectOptions,
) {
    let subject = format!("broker {name} at {address}");
    let result = async {
        let client =
            Client::connect_with(address, REQUEST_TIMEOUT, &Metrics::new(), options).await?;
        let request = Command::request(GET_BROKER_RUNTIME_INFO, &[], Bytes::new());
        let response = client.request(request, REQUEST_TIMEOUT).await?;
        let request = broker_config::unsigned_request(GET_BROKER_CONFIG);
        let config = BrokerConfig::from_response(&client.request(request, REQUEST_TIMEOUT).await?);
        anyhow::Ok((response, config.unwrap_or_default().acl))
    };
    let result = result.await;
    if let Ok((_, BrokerAclMode::WhiteListed)) = &result {
        report.warn(&subject, broker_config::WHITE_LIST_WARNING);
    }
    match result {
        Err(err) => report.fail(&subject, describe_failure(&err, options)),
        Ok((response, _)) => match broker_time(&response.body) {
            None => report.pass(&subject, "reachable"),
            Some(broker_ms) => {
                let ahead_ms = SystemClock::new().wall_ms() - broker_ms;
                match ahead_ms.abs() < MAX_CLOCK_SKEW_MS {
                    true => report.pass(&subject, "reachable, clocks in sync"),
                    false => {
                        let seconds = ahead_ms / 1_000;
                        report.warn(
                            &subject,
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
fn broker_time(body: &[u8]) -> Option<EpochMs> {
    let info: serde_json::Value = serde_json::from_slice(body).ok()?;
    let table = &info["table"];
    let boot_ms: EpochMs = table["bootTimestamp"].as_str()?.parse().ok()?;
    let runtime = table["runtime"].as_str()?;
    let mut numbers =
        runtime.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse::<i64>().ok());
    let [days, hours, minutes, seconds] = std::array::from_fn(|_| numbers.next());
    Some(boot_ms + 1_000 * (((days? * 24 + hours?) * 60 + minutes?) * 60 + seconds?))
}

async fn check_ports(report: &mut CheckReport, settings: &Settings, brokers: usize) {
    let config = &settings.config;
    for (flag, address) in [("--listen", config.listen), ("--admin", config.admin)] {
        match TcpListener::bind(address).await {
            Ok(_) => report.pass(&format!("{flag} {address}"), "free"),
            Err(err) => report.fail(&format!("{flag} {address}"), err),
        }
    }
    if let BrokerPorts::Range(first, last) = config.broker_ports {
        let (mut free, needed) = (0, 2 * brokers.max(1));
        for port in first..=last {
            free += usize::from(
                TcpListener::bind(SocketAddr::new(config.listen.ip(), port)).await.is_ok(),
            );
            if free >= needed {
                break;
            }
        }
        let subject = format!("--broker-ports {first}-{last}");
        match free >= needed {
            true if brokers == 0 => report.pass(&subject, "has free ports"),
            true => report
                .pass(&subject, format!("enough free ports for {}", plural(brokers, "broker"))),
            false => report.fail(&subject, format!("needs {needed} free ports, but has {free}")),
        }
    }
}

/// Returns `dir` or its nearest existing ancestor, its free bytes and its mean sync latency.
fn check_disk(dir: &Path, min_free: u64) -> anyhow::Result<(PathBuf, u64, Duration)> {
    let existing = dir.ancestors().find(|dir| dir.as_os_str().is_empty() || dir.exists());
    let existing = match existing {
        Some(existing) if !existing.as_os_str().is_empty() => existing,
        _ => Path::new("."),
    };
    let dir_name = || format!("{}", existing.display());
    let free = Disk::default().free(existing).with_context(dir_name)?;
    if free < min_free {
        return Ok((existing.to_path_buf(), free, Duration::ZERO));
    }
    let path = existing.join(".rocketmq-timer-proxy-check");
    let clock = SystemClock::new();
    let timed = || {
        let mut file = std::fs::File::create(&path)?;
        let start = clock.monotonic();
        for _ in 0..SYNC_SAMPLES {
            std::io::Write::write_all(&mut file, &[1; 4096])?;
            file.sync_data()?;
        }
        Ok::<_, std::io::Error>(clock.monotonic().saturating_sub(start) / SYNC_SAMPLES)
    };
    let latency = timed();
    // The file may not have been created.
    let _removed = std::fs::remove_file(&path);
    Ok((existing.to_path_buf(), free, latency.with_context(dir_name)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_broker_time_from_runtime_info() {
        let body = br#"{"table":{"bootTimestamp":"1800000000000","runtime":"[ 1 days, 2 hours, 3 minutes, 4 seconds ]"}}"#;
        assert_eq!(broker_time(body), Some(1_800_000_000_000 + 93_784_000));
        for body in ["", "{}", r#"{"table":{"bootTimestamp":"1","runtime":"[ 1 days ]"}}"#] {
            assert_eq!(broker_time(body.as_bytes()), None, "{body}");
        }
    }
}
