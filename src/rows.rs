//! Imports rows: timers from the dump of another system. Each counts as a send at the time of the
//! dump.
//!
//! ```text
//! line ─► rules of a send ─► queue ─► admission ─► record, stamped with the dump's time ─► importer
//! ```
//!
//! The importer then skips a row that it has seen before, or whose name has changed since the dump.

mod placement;
mod rules;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use self::placement::PagePlacer;
use self::rules::{RowRules, ValidRow};
use crate::api::transfer::{ImportStatus, ImportedLine, ImportedLines};
use crate::config::topic_scope::TopicScope;
use crate::session::SessionShared;
use crate::timers::export_format::ImportedMessage;
use crate::transfer::{Importer, PeerCheck, TransferError};
use crate::util::background::run_in_background;

/// Admission may ask a broker about each row.
const MAX_CONCURRENT_ROWS: usize = 64;

pub(crate) struct RowImporter {
    importer: Arc<Importer>,
    sessions: Arc<SessionShared>,
    rules: Arc<RowRules>,
    /// One page runs at a time, which leaves the rest of the machine to the applications.
    permit: Semaphore,
}

/// One request.
pub(crate) struct RowPage {
    pub(crate) lines: Vec<Bytes>,
    /// The rows are authorized like sends from this address.
    pub(crate) caller: SocketAddr,
    pub(crate) is_dry_run: bool,
    pub(crate) again: bool,
    pub(crate) peers: PeerCheck,
    pub(crate) scope: TopicScope,
}

impl RowImporter {
    /// `history_ms` is how long completed messages are remembered.
    pub(crate) fn new(
        importer: Arc<Importer>,
        sessions: Arc<SessionShared>,
        history_ms: i64,
    ) -> Self {
        let rules = Arc::new(RowRules::new(&sessions.parts.policy, history_ms));
        Self { importer, sessions, rules, permit: Semaphore::new(1) }
    }

    /// One result for each line.
    pub(crate) async fn import(&self, page: RowPage) -> Result<ImportedLines, TransferError> {
        self.importer.check_can_hold()?;
        let _permit = self.permit.acquire().await;
        let live_sends = &self.sessions.parts.metrics.intercept_accepted;
        let (started, sends_before) = (Instant::now(), live_sends.get());
        let result = self.run(page).await;
        // Applications are sending, so the import takes at most two thirds of the time.
        if live_sends.get() > sends_before {
            sleep(started.elapsed() / 2).await;
        }
        result
    }

    async fn run(&self, page: RowPage) -> Result<ImportedLines, TransferError> {
        let RowPage { lines, caller, is_dry_run, again, peers, scope } = page;
        let (rules, now_ms) = (Arc::clone(&self.rules), self.sessions.parts.clock.wall_ms());
        let topics = scope.clone();
        let check = move |line: &Bytes| -> anyhow::Result<ValidRow> {
            let row = rules.check(line, now_ms, again)?;
            // Before any broker is asked about its topic.
            topics.check(row.topic.as_bytes()).map_err(anyhow::Error::msg)?;
            Ok(row)
        };
        let check_all = move || Vec::from_iter(lines.iter().map(check));
        let rows = run_in_background(check_all).await?;

        let topics = rows.iter().flatten().map(|row| row.topic.clone()).collect();
        let placer = PagePlacer::new(&self.sessions, topics, caller, is_dry_run).await;
        let mut prepared = Vec::with_capacity(rows.len());
        for chunk in rows.chunks(MAX_CONCURRENT_ROWS) {
            let steps = Vec::from_iter(chunk.iter().map(|row| prepare(&placer, row, is_dry_run)));
            prepared.extend(join_all(steps).await);
        }

        let mut results = Vec::with_capacity(prepared.len());
        let (mut positions, mut messages) = (Vec::new(), Vec::new());
        for row in prepared {
            match row {
                Prepared::Done(result) => results.push(result),
                Prepared::Message(message) => {
                    positions.push(results.len());
                    messages.push(*message);
                    results.push(ImportedLine::undecided("the importer gave no result"));
                }
            }
        }
        if !messages.is_empty() {
            let imported =
                Arc::clone(&self.importer).import_messages(messages, again, peers, scope).await?;
            for (position, result) in positions.into_iter().zip(imported) {
                results[position] = result.into();
            }
        }
        Ok(ImportedLines { lines: results, warning: placer.warning() })
    }
}

enum Prepared {
    /// The row has its result without the importer.
    Done(ImportedLine),
    Message(Box<ImportedMessage>),
}

async fn prepare(
    placer: &PagePlacer<'_>,
    row: &anyhow::Result<ValidRow>,
    is_dry_run: bool,
) -> Prepared {
    let row = match row {
        Ok(row) => row,
        Err(cause) => return Prepared::Done(ImportedLine::rejected(format!("{cause:#}"))),
    };
    if is_dry_run {
        let valid = ImportedLine { status: ImportStatus::Imported, id: None, reason: None };
        return Prepared::Done(placer.check(row).err().unwrap_or(valid));
    }
    match placer.place(row).await {
        Ok(hold) => Prepared::Message(Box::new(row.to_message(hold))),
        Err(result) => Prepared::Done(result),
    }
}
