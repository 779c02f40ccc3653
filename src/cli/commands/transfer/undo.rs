//! `undo`: restores the messages of a bulk cancel, one file at each proxy in a step.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::TransferProgress;
use crate::api::client::Request;
use crate::api::problem::Problem;
use crate::api::undo::{SavedCancels, UndoQuery, Undone};
use crate::api::{Merge, Merged, path};
use crate::app::Signals;
use crate::cli::commands::admin::{AdminOptions, Exit};
use crate::cli::text::{Text, escaped};
use crate::util::text::plural;

const MAX_ATTEMPTS: u32 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// The id that the cancel printed. Without it, the latest cancels are listed.
    id: Option<String>,

    /// Also restore messages that can no longer be judged, such as named ones 55 minutes after the
    /// cancel. That may bring back messages that their application has cancelled since.
    #[arg(long, requires = "id")]
    again: bool,

    /// Restore although a peer is unreachable. Messages that it has cancelled are restored, and
    /// those that it holds become duplicates.
    #[arg(long, requires = "id")]
    ignore_peers: bool,
}

pub(super) async fn run(proxy: &AdminOptions, args: UndoArgs) -> anyhow::Result<ExitCode> {
    let UndoArgs { id, again, ignore_peers } = args;
    let exit = match id {
        None => list(proxy).await?,
        Some(id) => {
            let [again, ignore_peers] = [again, ignore_peers].map(|it| it.then_some(true));
            undo(proxy, UndoQuery { id, step: None, again, ignore_peers }).await?
        }
    };
    Ok(ExitCode::from(exit as u8))
}

async fn list(proxy: &AdminOptions) -> anyhow::Result<Exit> {
    let all: Merged<SavedCancels> = send(proxy, Request::get(path::UNDO)).await?;
    if proxy.json {
        say!("{}", serde_json::to_string(&all)?);
    } else if all.body.cancels.is_empty() {
        say!("no cancel has a backup");
    } else {
        for cancel in &all.body.cancels {
            let topic = cancel.topic.as_deref().unwrap_or("(unreadable)");
            let (at, files) = (Text::date(&cancel.at), plural(cancel.files, "file"));
            say!("{}", escaped(&format!("{}  {at}  {topic}  {files}", cancel.id)));
        }
    }
    print_missing(&all);
    Ok(if all.is_partial() { Exit::Failed } else { Exit::Done })
}

async fn undo(proxy: &AdminOptions, query: UndoQuery) -> anyhow::Result<Exit> {
    let mut all = Merged::complete(Undone::default());
    let mut signals = Signals::listen()?;
    let result = tokio::select! {
        result = run_steps(proxy, &query, &mut all) => Some(result),
        _ = signals.stop_requested() => None,
    };
    match result {
        Some(Ok(())) => {}
        Some(Err(err)) if all.body.files == 0 => return Err(err),
        Some(Err(err)) => all.problems.push(format!("{err:#}")),
        None => all.problems.push("interrupted; the running step may have restored more".into()),
    }
    if proxy.json {
        say!("{}", serde_json::to_string(&all)?);
    } else if all.body.files > 0 {
        print_counts(&all.body);
    }
    print_missing(&all);
    Ok(if all.is_partial() || all.body.undecided > 0 {
        note!("repeat the same command to finish; it creates no duplicates");
        Exit::Failed
    } else if all.body.files == 0 {
        note!("no proxy has a backup with this id; to list the backups, run undo without an id");
        Exit::NotFound
    } else if all.body.rejected > 0 {
        Exit::Failed
    } else {
        Exit::Done
    })
}

/// Adds the result of each step to `all`.
async fn run_steps(
    proxy: &AdminOptions,
    query: &UndoQuery,
    all: &mut Merged<Undone>,
) -> anyhow::Result<()> {
    let mut progress = TransferProgress::new();
    for step in 0.. {
        let query = UndoQuery { step: Some(step), ..query.clone() };
        let request = Request::new(Method::POST, path::UNDO).query(&query);
        let Merged { body, unanswered, problems, .. } = run_step(proxy, request).await?;
        let (more, count) = (body.more, body.messages());
        all.body.merge(body);
        all.body.more = more;
        for (all, new) in [(&mut all.unanswered, unanswered), (&mut all.problems, problems)] {
            all.extend(new);
            all.sort();
            all.dedup();
        }
        progress.add(usize::try_from(count)?, "processed", None);
        if !more {
            break;
        }
    }
    Ok(())
}

/// Repeats a step that a passing condition has left incomplete.
async fn run_step(proxy: &AdminOptions, request: Request) -> anyhow::Result<Merged<Undone>> {
    let (mut restored_before, mut attempts) = (0, 1);
    loop {
        let may_repeat = attempts < MAX_ATTEMPTS;
        match send::<Merged<Undone>>(proxy, request.clone()).await {
            Ok(step) if may_repeat && (step.body.undecided > 0 || !step.problems.is_empty()) => {
                restored_before = step.body.restored.saturating_add(restored_before);
            }
            Ok(mut step) => {
                step.body.held = step.body.held.saturating_sub(restored_before);
                step.body.restored = step.body.restored.saturating_add(restored_before);
                return Ok(step);
            }
            Err(err) if may_repeat && is_unavailable(&err) => {}
            Err(err) => return Err(err),
        }
        attempts += 1;
        sleep(RETRY_INTERVAL).await;
    }
}

fn is_unavailable(err: &anyhow::Error) -> bool {
    err.downcast_ref().map(Problem::status) == Some(StatusCode::SERVICE_UNAVAILABLE)
}

async fn send<T: DeserializeOwned>(proxy: &AdminOptions, request: Request) -> anyhow::Result<T> {
    match proxy.send(request).await?.json() {
        Err(problem) if problem.is_not_found() => {
            bail!("this proxy is too old for undo; upgrade it")
        }
        result => Ok(result?),
    }
}

fn print_counts(undone: &Undone) {
    let Undone { restored, held, skipped, rejected, undecided, .. } = undone;
    let undecided = if *undecided > 0 { format!(", {undecided} undecided") } else { String::new() };
    say!(
        "{}: {restored} restored, {held} already held, {skipped} skipped, {rejected} rejected{undecided}",
        plural(undone.messages(), "message")
    );
    for (reason, count) in &undone.reasons {
        say!("  {count} {}", escaped(reason));
    }
}

fn print_missing<T>(all: &Merged<T>) {
    for peer in &all.unanswered {
        note!("no response from {}, so its backups are left out", escaped(peer));
    }
    for problem in &all.problems {
        note!("incomplete: {}", escaped(problem));
    }
}
