//! Cancelling whatever a topic has for some time: shown first, done for just those that were shown, and kept in a form
//! that can be sent again.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::answers::{Answer, Message};
use super::operations::{BULK_PATIENCE, Change, MOST};
use super::reach::Operations;
use crate::acl::Account;
use crate::admin::problem::Problem;
use crate::config::times::stamp;
use crate::disk::{Disk, temporary};
use crate::intercept::moved;
use crate::store::{Filter, Found, Held};

/// Messages that are shown of many.
const SAMPLES: usize = 10;

/// Says which messages are meant: the same only for the same ones.
fn mark(found: &[Found]) -> String {
    let mut hash = Xxh3::new();
    found.iter().for_each(|one| hash.update(&one.held.id.0.to_le_bytes()));
    format!("{:016x}", hash.digest())
}

impl Operations {
    /// Cancels what meets the filter, if `confirm` has what a request before this one was told.
    pub(super) async fn cancel_filter(
        &self,
        filter: &Filter,
        confirm: Option<&str>,
    ) -> Result<Value, Problem> {
        let found = self.store.list(filter, None, MOST).await?;
        let mark = mark(&found);
        if found.is_empty() {
            return Ok(json!({ "by": "filter", "messages": [] }));
        }
        if !confirm.is_some_and(|marks| marks.split(',').any(|known| known == mark)) {
            let now_ms = self.now_ms();
            let samples = found.iter().take(SAMPLES).map(|one| Message::of(one, None, now_ms));
            let count = found.len();
            let more = if count == MOST { ", and more for another request" } else { "" };
            let why = format!(
                "{count} messages are meant{more}, and none was cancelled: repeat it with confirm={mark}"
            );
            let samples: Vec<_> = samples.collect();
            let problem = Problem::new(StatusCode::CONFLICT, why);
            return Err(
                problem.with(json!({ "count": count, "samples": samples, "confirm": mark }))
            );
        }
        let saved = self.save(&found, &mark).await?;
        let cancelled = self.change_all(&found, Change::Cancel, Instant::now() + BULK_PATIENCE);
        let answers: Vec<Answer> = cancelled.await.into_iter().flatten().collect();
        Ok(json!({ "by": "filter", "messages": answers, "saved": saved }))
    }

    /// Writes them down, one after the other: all bodies together may be too much for the memory. Returns the name of
    /// the file in the data directory.
    async fn save(&self, found: &[Found], mark: &str) -> Result<String, Problem> {
        let name = format!("{}-{mark}.jsonl", stamp(self.now_ms()).replace(':', "-"));
        let (store, dir, file) = (self.store.clone(), Arc::clone(&self.cancelled), name.clone());
        let ids: Vec<_> = found.iter().map(|one| one.held.id).collect();
        let runtime = Handle::current();
        // Whoever asked may give up: then nothing is cancelled, and nothing has to be kept.
        let asks = Arc::new(());
        let asked = Arc::downgrade(&asks);
        let messages = ids.into_iter().map(move |id| match asked.strong_count() {
            0 => Err(io::Error::other("whoever asked has gone")),
            _ => runtime.block_on(store.whole(id)).map_err(io::Error::other),
        });
        let account = self.account.clone();
        let write = move || write(&dir, &file, account.as_deref(), messages);
        let written = tokio::task::spawn_blocking(write).await;
        drop(asks);
        written.map_err(|err| unsaved(&err))?.map_err(|err| unsaved(&err))?;
        Ok(format!("cancelled/{name}"))
    }
}

fn write(
    dir: &Path,
    name: &str,
    account: Option<&Account>,
    messages: impl Iterator<Item = io::Result<Option<Held>>>,
) -> io::Result<()> {
    let (disk, path) = (Disk::default(), dir.join(name));
    std::fs::create_dir_all(dir)?;
    disk.sync_dir(dir.parent().unwrap_or(dir))?;
    let all = || {
        let mut file = BufWriter::new(disk.create(&temporary(&path))?);
        for held in messages {
            // One that has gone since has ended.
            let Some(held) = held? else { continue };
            let mut line = Vec::new();
            moved::write_backup(&held, account, &mut line).map_err(io::Error::other)?;
            file.write_all(&line)?;
        }
        disk.publish(&file.into_inner()?, &path)
    };
    all().inspect_err(|_| drop(disk.unlink(&temporary(&path))))
}

fn unsaved(err: &dyn std::fmt::Display) -> Problem {
    tracing::error!(%err, "messages are not cancelled: they cannot be written down before");
    let why =
        "nothing was cancelled: the messages cannot be written down before; the log has the reason";
    Problem::new(StatusCode::INSUFFICIENT_STORAGE, why)
}
