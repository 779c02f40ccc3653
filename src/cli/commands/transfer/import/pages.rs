//! Sends one page of an import, and repeats the lines that are undecided.

use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::api::client::{Request, Response, unexpected};
use crate::api::problem::Problem;
use crate::api::transfer::{
    ImportOutcome, ImportResult, ImportStatus, ImportedLine, ImportedLines,
};
use crate::cli::commands::admin::AdminOptions;
use crate::util::random::new_rng;

/// A larger line gets its own page.
pub(super) const MAX_PAGE_BYTES: usize = 15 << 20;
const MAX_REPEATS: usize = 10;
/// No repeat starts later. An attempt may wait long for a silent peer.
const REPEAT_TIME: Duration = Duration::from_secs(30);

/// What a route responds about one line.
pub(super) trait LineResult: Sized {
    /// The results of all lines, and a warning.
    fn parse(response: &Response) -> Result<(Vec<Self>, Option<String>), Problem>;

    fn is_undecided(&self) -> bool;
}

impl LineResult for ImportResult {
    fn parse(response: &Response) -> Result<(Vec<Self>, Option<String>), Problem> {
        Ok((Self::parse_all(response.bytes()?), None))
    }

    fn is_undecided(&self) -> bool {
        self.outcome == ImportOutcome::Undecided
    }
}

impl LineResult for ImportedLine {
    fn parse(response: &Response) -> Result<(Vec<Self>, Option<String>), Problem> {
        response.json().map(|it: ImportedLines| (it.lines, it.warning))
    }

    fn is_undecided(&self) -> bool {
        self.status == ImportStatus::Undecided
    }
}

/// One result for each line of `page`, and a warning. Every line ends with a line feed.
pub(super) async fn send<T: LineResult>(
    proxy: &AdminOptions,
    request: &Request,
    page: Bytes,
) -> anyhow::Result<(Vec<T>, Option<String>)> {
    let mut repeats = Repeats { count: 0, until: Instant::now() + REPEAT_TIME };
    let (mut results, warning) = loop {
        match attempt::<T>(proxy, request, page.clone()).await {
            Err(err) if is_unavailable(&err) && repeats.wait().await => {}
            result => break result?,
        }
    };
    while results.iter().any(T::is_undecided) && repeats.wait().await {
        let lines = page.split_inclusive(|byte| *byte == b'\n').zip(&results);
        let open = Vec::from_iter(lines.filter(|(_, it)| it.is_undecided()).map(|(line, _)| line));
        match attempt::<T>(proxy, request, open.concat().into()).await {
            Ok((repeated, _)) => {
                let open = results.iter_mut().filter(|it| it.is_undecided());
                open.zip(repeated).for_each(|(old, new)| *old = new);
            }
            Err(err) if is_unavailable(&err) => {}
            // The other lines have their results, and these stay undecided.
            Err(_) => break,
        }
    }
    Ok((results, warning))
}

async fn attempt<T: LineResult>(
    proxy: &AdminOptions,
    request: &Request,
    page: Bytes,
) -> anyhow::Result<(Vec<T>, Option<String>)> {
    let lines = memchr::memchr_iter(b'\n', &page).count();
    let (results, warning) = T::parse(&proxy.send(request.clone().body(page)).await?)?;
    if results.len() != lines {
        return Err(unexpected(format!("{} results for {lines} lines", results.len())).into());
    }
    Ok((results, warning))
}

/// `None` if the proxy has not responded.
pub(super) fn status_of(err: &anyhow::Error) -> Option<StatusCode> {
    err.downcast_ref().map(Problem::status)
}

fn is_unavailable(err: &anyhow::Error) -> bool {
    status_of(err) == Some(StatusCode::SERVICE_UNAVAILABLE)
}

struct Repeats {
    count: usize,
    until: Instant,
}

impl Repeats {
    /// Returns false if no repeat is left. The pause is random, because two imports of the same
    /// lines can leave each other undecided.
    async fn wait(&mut self) -> bool {
        if self.count == MAX_REPEATS || Instant::now() >= self.until {
            return false;
        }
        self.count += 1;
        let pause_ms = new_rng().random_range(100..=1_000);
        sleep(Duration::from_millis(pause_ms)).await;
        true
    }
}
