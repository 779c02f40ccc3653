//! Checks this machine's ports, open file limit and disk.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;

use super::CheckReport;
use super::running_proxy::RunningProxy;
use crate::clock::{Clock, SystemClock};
use crate::config::broker_map::VIP;
use crate::config::units::{Bytes, approximate_size};
use crate::config::{BrokerPorts, Settings};
use crate::disk::Disk;
use crate::disk::filesystem_type::FilesystemType;
use crate::remoting::route::BrokerId;
use crate::setup::AdvertiseCheck;
use crate::util::text::plural;

const SYNC_SAMPLES: u32 = 20;
/// Slower syncs cause a warning, because synchronous producers wait for each one.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// Enough file descriptors for a small producer group.
const MIN_OPEN_FILES: u64 = 4_096;

pub(super) fn check_open_files(report: &CheckReport) {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    match files {
        MIN_OPEN_FILES.. => report.pass("open files", files),
        _ => report.warn("open files", format!("only {files}; raise ulimit -n for many clients")),
    }
}

pub(super) async fn check_ports(
    report: &CheckReport,
    settings: &Settings,
    brokers: usize,
    running: Option<&RunningProxy>,
) {
    let mut listeners = vec![("listen", settings.listen), ("admin", settings.admin)];
    listeners.extend(settings.external.as_ref().map(|it| ("external-listen", it.listen)));
    let mapped = settings.broker_map.entries().flat_map(|(_, _, port)| [port, port - VIP]);
    listeners
        .extend(mapped.map(|port| ("broker-map", SocketAddr::new(settings.listen.ip(), port))));
    for (flag, address) in listeners {
        let subject = format!("--{flag} {address}");
        let is_own = running.map_or(Some(false), |proxy| proxy.uses_port(address.port()));
        match TcpListener::bind(address).await {
            Ok(_) => report.pass(&subject, "free"),
            Err(err) => match (err.kind(), is_own) {
                (ErrorKind::AddrInUse, Some(true)) => report.pass(&subject, "used by the running proxy"),
                (ErrorKind::AddrInUse, None) => report.warn(&subject, "in use, perhaps by the running proxy"),
                (ErrorKind::AddrNotAvailable, _) => report.fail(
                    &subject,
                    "this machine does not have that address; with --group, check --name, and behind NAT use 0.0.0.0",
                ),
                _ => report.fail(&subject, err),
            },
        }
    }
    check_range(report, settings, ("--broker-ports", settings.broker_ports), brokers, running);
    if let Some(external) = &settings.external {
        let range = ("--external-local-ports", external.local_ports);
        check_range(report, settings, range, brokers, running);
    }
}

fn check_range(
    report: &CheckReport,
    settings: &Settings,
    (flag, ports): (&str, BrokerPorts),
    brokers: usize,
    running: Option<&RunningProxy>,
) {
    let BrokerPorts::Range(first, last) = ports else { return };
    let needed = 2 * brokers.max(1).saturating_sub(settings.broker_map.entries().count());
    let is_free = |port: &u16| std::net::TcpListener::bind((settings.listen.ip(), *port)).is_ok();
    let free = (first..=last).filter(is_free).take(needed).count();
    let subject = format!("{flag} {first}-{last}");
    match free >= needed {
        true if brokers == 0 => report.pass(&subject, "has free ports"),
        true => {
            report.pass(&subject, format!("enough free ports for {}", plural(brokers, "broker")))
        }
        false if running.is_some() && (first..=last).len() >= needed => {
            report.warn(
                &subject,
                format!("needs {needed} ports, and {free} are free while the proxy runs"),
            );
        }
        false => report.fail(&subject, format!("needs {needed} free ports, but has {free}")),
    }
}

/// Binds the proxy's ports for the test, unless they are already in use.
pub(super) async fn check_advertised_address(
    report: &CheckReport,
    settings: &Settings,
    brokers: impl Iterator<Item = &BrokerId>,
) {
    let mut listeners = Vec::new();
    let mut bind = |port| {
        let Ok(listener) = std::net::TcpListener::bind((settings.listen.ip(), port)) else {
            return port;
        };
        let bound = listener.local_addr().map_or(port, |address| address.port());
        listeners.push(listener);
        bound
    };
    let listen_port = bind(settings.listen.port());
    let unmapped = bind(match settings.broker_ports {
        BrokerPorts::Range(_, last) => last,
        BrokerPorts::Any => 0,
    });
    let mut port_of =
        |it: &BrokerId| settings.broker_map.port(&it.name, it.id).map_or(unmapped, &mut bind);
    let ports: Vec<_> = brokers.map(|it| (it.clone(), port_of(it))).collect();
    report.add(&[AdvertiseCheck::default().run(settings, listen_port, &ports).await]);
}

pub(super) fn check_disk(report: &CheckReport, settings: &Settings) {
    // The directory is created at the first start.
    let dir = settings.data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let measured = measure_disk(dir, settings.min_free).with_context(|| dir.display().to_string());
    let Some((free, sync)) = report.require("disk", measured) else { return };
    let subject = format!("disk of {}", dir.display());
    let free_text = approximate_size(free);
    if free < settings.min_free {
        report.fail(
            &subject,
            format!("{free_text} free, but --min-free is {}", Bytes(settings.min_free)),
        );
    } else if FilesystemType::of(dir).is_ok_and(|kind| kind != FilesystemType::Persistent) {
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

/// Returns the free bytes and the mean sync latency.
fn measure_disk(dir: &Path, min_free: u64) -> anyhow::Result<(u64, Duration)> {
    let free = Disk::default().free(dir)?;
    if free < min_free {
        return Ok((free, Duration::ZERO));
    }
    let path = dir.join(".rocketmq-timer-proxy-check");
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
    Ok((free, latency?))
}
