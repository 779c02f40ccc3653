//! Checks an existing data directory: its files, and the cluster that it belongs to.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::running_proxy::RunningProxy;
use super::{CheckReport, Checker, journal};
use crate::app::App;
use crate::disk::state_file::survey::{Consequence, find_damaged};
use crate::disk::{Disk, DiskOp, Fault};
use crate::setup::ProxyStats;
use crate::store::{Depth, DirectoryState, InspectReport, OpenError, survey_unlocked};
use crate::upstream::cluster::{Cluster, ClusterSettings};
use crate::util::text::plural;

const SUBJECT: &str = "--data-dir";
const NOTHING_TO_ADOPT: &str =
    "has no effect, because --data-dir has no other cluster's messages; remove it";

enum Contents {
    New,
    Stopped(Box<Result<InspectReport, OpenError>>),
    InUse { store_id: u64 },
}

/// Returns the proxy that uses the directory.
pub(super) async fn check(checker: &Checker<'_>, name_servers: &[String]) -> Option<RunningProxy> {
    let Checker { report, settings, .. } = checker;
    let data_dir = &settings.data_dir;
    match report.require(SUBJECT, read(data_dir)).unwrap_or(Contents::New) {
        Contents::New if settings.adopt_store => report.warn("--adopt-store", NOTHING_TO_ADOPT),
        Contents::New => {}
        Contents::Stopped(found) => {
            let found = report.require(SUBJECT, *found).inspect(|it| report_damage(report, it));
            let has_messages = found.is_none_or(|it| !it.pending.is_empty());
            check_binding(checker, name_servers, has_messages).await;
        }
        Contents::InUse { store_id } => {
            let running = RunningProxy::find(report, settings, store_id).await;
            check_state_files(report, data_dir);
            let has_messages = running.stats.as_ref().is_none_or(ProxyStats::may_have_messages);
            check_binding(checker, name_servers, has_messages).await;
            return Some(running);
        }
    }
    None
}

/// Holds no lock while it reads, so that a proxy can start.
fn read(dir: &Path) -> anyhow::Result<Contents> {
    match App::probe_data_dir(dir)? {
        DirectoryState::New => return Ok(Contents::New),
        DirectoryState::InUse { store_id } => return Ok(Contents::InUse { store_id }),
        DirectoryState::Stopped => {}
    }
    let found = survey_unlocked(dir, Depth::Index, &mut |_, _| ());
    Ok(match App::probe_data_dir(dir)? {
        // A proxy started during the scan, and its writes may have looked like corruption.
        DirectoryState::InUse { store_id } => Contents::InUse { store_id },
        _ => Contents::Stopped(Box::new(found)),
    })
}

fn report_damage(report: &CheckReport, found: &InspectReport) {
    let Some(first) = found.damaged.first() else { return };
    let count = plural(found.damaged.len(), "problem");
    let detail = format!("{}: {}; `inspect` lists {count}", first.file.display(), first.why);
    match found.refused {
        true => report.fail(SUBJECT, detail),
        false => report.warn(SUBJECT, detail),
    }
}

/// These are replaced atomically, so they can be read while the proxy runs.
fn check_state_files(report: &CheckReport, dir: &Path) {
    for file in report.require(SUBJECT, find_damaged(dir)).unwrap_or_default() {
        let detail =
            format!("{}: {}; {}", file.path.display(), file.cause, file.consequence.describe());
        match file.consequence {
            Consequence::PreventsStart => report.fail(SUBJECT, detail),
            _ => report.warn(SUBJECT, detail),
        }
    }
}

/// Fails every change to a file.
struct ReadOnly;

impl Fault for ReadOnly {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

/// Identifies the cluster as `serve` does, without saving the result.
async fn check_binding(checker: &Checker<'_>, name_servers: &[String], has_messages: bool) {
    let Checker { report, settings, signed, .. } = checker;
    const UNKNOWN: &str = "its cluster is not checked, because no name server lists a broker";
    if name_servers.is_empty() {
        return report.warn(SUBJECT, UNKNOWN);
    }
    let name_servers = checker.name_servers(name_servers);
    let cluster = Cluster::start(
        &Disk::new(Arc::new(ReadOnly)),
        name_servers.clone(),
        ClusterSettings::in_dir(&settings.data_dir),
        signed.clone(),
        // Otherwise an empty directory would be rebound, and the difference not reported.
        Arc::new(|| Some(true)),
        async { !has_messages },
    )
    .await;
    let Some(cluster) = report.require(SUBJECT, cluster) else { return };
    cluster.refresh().await;
    let binding = cluster.bound().borrow().clone();
    let is_known = *cluster.answered().borrow() && !cluster.is_blank();
    match binding.refusal("").filter(|_| binding.is_foreign()) {
        Some(_) if !has_messages => {
            report.warn(SUBJECT, "it was used with another cluster; it has no messages, so a start binds it to this one");
        }
        Some(_) if settings.adopt_store => report.warn(
            "--adopt-store",
            "another cluster's messages will be delivered to this one; remove the flag after one start",
        ),
        Some(refusal) => report.fail(SUBJECT, refusal),
        None if !is_known => report.warn(SUBJECT, UNKNOWN),
        None if settings.adopt_store => report.warn("--adopt-store", NOTHING_TO_ADOPT),
        None => report.pass(SUBJECT, "it belongs to this cluster"),
    }
    if has_messages {
        journal::check_first_start(checker, &name_servers, cluster).await;
    }
}
