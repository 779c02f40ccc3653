//! Keeps the descriptor budget in step with the open file limit, the data and the cluster, and logs
//! how many clients it allows.

use std::fs::read_dir;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::sleep;

use super::AppContext;
use super::descriptor_plan::{Inventory, MAX_CLIENTS, Plan};
use crate::metrics::{Why, why};
use crate::session::SessionShared;
use crate::store::open_file_limit;
use crate::task::spawn_blocking;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// A limit below this is logged as a warning, because one producer group may reach it.
const FEW_CLIENTS: u64 = 1_000;
/// The `max_open_files` of each database of a standby's copies.
const MAX_OPEN_COPY_FILES: u64 = 128;

/// Raises the soft limit, which is often only 1,024, to the hard limit. Call it before the store
/// opens its segments.
pub(super) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(err) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%err, "cannot raise the open file limit to the hard limit");
    }
}

pub(super) struct DescriptorMonitor {
    context: Arc<AppContext>,
    sessions: Arc<SessionShared>,
    /// The last successful count.
    files: u64,
    plan: Option<Plan>,
}

impl DescriptorMonitor {
    /// Sets the initial descriptor shares before returning.
    pub(super) async fn start(context: Arc<AppContext>, sessions: Arc<SessionShared>) -> Self {
        let mut monitor = Self { context, sessions, files: 0, plan: None };
        monitor.update().await;
        monitor
    }

    /// Never returns.
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        let mut brokers = self.context.brokers.cluster.watch();
        loop {
            self.update().await;
            tokio::select! {
                () = sleep(UPDATE_INTERVAL) => {}
                Ok(()) = brokers.changed() => {}
            }
        }
    }

    async fn update(&mut self) {
        let AppContext { settings, descriptors, metrics, .. } = &*self.context;
        let data_dir = settings.data_dir.clone();
        if let Ok(Ok(files)) = spawn_blocking(move || count_open_files(&data_dir)).await {
            self.files = files;
        }
        let plan = Plan::new(open_file_limit(), &self.inventory(), self.plan.as_ref());
        let closed = descriptors.set_shares(plan.shares());
        metrics.session_max_clients.set(plan.clients().cast_signed());
        let promise = |plan: &Plan| (plan.clients(), plan.brokers, plan.is_overcommitted());
        if self.plan.replace(plan).as_ref().map(promise) != Some(promise(&plan)) {
            log_plan(&plan);
        }
        if closed > 0 {
            metrics.session_over_limit.get_or_create(&Why { why: why::SHED }).inc_by(closed);
            tracing::error!(
                closed,
                "closed the newest client connections, because the store or the cluster needs \
                 their file descriptors; raise ulimit -n"
            );
        }
    }

    fn inventory(&self) -> Inventory {
        let AppContext { brokers, services, journal, .. } = &*self.context;
        Inventory {
            files: self.files,
            brokers: brokers.cluster.watch().borrow().len() as u64,
            port_pairs: self.sessions.listener_count().div_ceil(2) as u64,
            name_servers: brokers.nameservers.addresses().len() as u64,
            peers: services.peers.count() as u64,
            journal_queues: journal.as_ref().map_or(0, |it| it.queue_count()) as u64,
        }
    }
}

fn log_plan(plan: &Plan) {
    let limit = plan.limit;
    let brokers = plan.brokers;
    let clients = plan.clients();
    let mut message = format!(
        "the open file limit allows {clients} clients that each connect to the name server port \
         and to every broker"
    );
    if clients < MAX_CLIENTS {
        message +=
            &format!("; raise ulimit -n to {} to allow {MAX_CLIENTS}", plan.required_limit());
    }
    if plan.is_overcommitted() {
        tracing::error!(limit, brokers, "the store may run out of file descriptors: {message}");
    } else if clients < FEW_CLIENTS {
        tracing::warn!(limit, brokers, "{message}");
    } else {
        tracing::info!(limit, brokers, "{message}");
    }
}

/// Counts the files that stay open. It reads the directories, so that the count includes the
/// segments that recovery has yet to open.
fn count_open_files(data_dir: &Path) -> io::Result<u64> {
    let timerlog = list(&data_dir.join("timerlog"))?;
    let segments = timerlog.iter().filter(|path| path.extension().is_some_and(|it| it == "log"));
    let mut count = segments.count() as u64;
    for database in list(&data_dir.join("journal/copies"))? {
        count += (list(&database)?.len() as u64).min(MAX_OPEN_COPY_FILES);
    }
    Ok(count)
}

/// The entries of a directory; none if there is no such directory.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(err) => match err.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Ok(Vec::new()),
            _ => Err(err),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};

    use super::*;

    #[test]
    fn counts_segments_and_the_files_that_each_database_keeps_open() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(count_open_files(dir.path()).unwrap(), 0);
        for (folder, extension, count) in [
            ("timerlog", "log", 3),
            ("timerlog", "idx", 2),
            ("journal/copies/small", "sst", 5),
            ("journal/copies/large", "blob", 200),
        ] {
            let folder = dir.path().join(folder);
            create_dir_all(&folder).unwrap();
            (0..count).for_each(|n| write(folder.join(format!("{n}.{extension}")), "").unwrap());
        }
        assert_eq!(count_open_files(dir.path()).unwrap(), 3 + 5 + 128);
    }
}
