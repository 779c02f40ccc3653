//! `list`, `cancel --all` and `reschedule --all`: repeat the steps of a search or a change, and add
//! up their results.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::connection::{AdminOptions, is_response_lost};
use super::render::{Render, further_undo_ids, undo_command};
use super::{Exit, as_flags, print, report, series_findings};
use crate::api::changes::{Changed, Outcome, Results};
use crate::api::client::{Request, Response};
use crate::api::messages::{ListQuery, MatchedBy, Messages, StateFilter};
use crate::api::problem::{Problem, Restart, replacing_notice};
use crate::api::selection::{
    CancelSelectionQuery, RescheduleSelectionQuery, ScanProgress, SearchQuery, SelectionChanged,
    SelectionFound, SelectionQuery, WithSelection,
};
use crate::api::series::first_names;
use crate::api::undo::backup_id;
use crate::api::{Merged, path};
use crate::app::Signals;
use crate::cli::text::Text;
use crate::clock::since_boot;

const DEFAULT_LIMIT: usize = 100;
const SAMPLES: usize = 10;
/// A change shows this many messages for each outcome, and counts the rest.
const MAX_SHOWN: u64 = 100;
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) enum SelectionCommand {
    List(SelectionQuery, ListQuery),
    /// The query has the duration, if the change is a reschedule.
    Preview(SelectionQuery, SearchQuery),
    Cancel(SelectionQuery, CancelSelectionQuery),
    Reschedule(SelectionQuery, RescheduleSelectionQuery),
}

/// Sends the steps of one search or change.
struct Steps<'a> {
    proxy: &'a AdminOptions,
    selection: &'a SelectionQuery,
    next_report: Duration,
}

impl<'a> Steps<'a> {
    fn new(proxy: &'a AdminOptions, selection: &'a SelectionQuery) -> Self {
        Self { proxy, selection, next_report: since_boot() + PROGRESS_INTERVAL }
    }

    /// The proxy's refusal is a [`Problem`].
    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        rest: impl Serialize,
    ) -> anyhow::Result<Merged<T>> {
        let query = WithSelection { selection: self.selection.clone(), rest };
        let response = self.proxy.send(Request::new(method, path::SELECTION).query(&query)).await?;
        Ok(response.json()?)
    }

    fn report(&mut self, progress: &ScanProgress, count: u64, verb: &str) {
        if since_boot() >= self.next_report {
            self.next_report = since_boot() + PROGRESS_INTERVAL;
            note!("{} of {} messages searched, {count} {verb}", progress.scanned, progress.total);
        }
    }

    async fn search(&mut self, mut query: SearchQuery) -> anyhow::Result<Merged<SelectionFound>> {
        let mut all = Merged::complete(SelectionFound::default());
        loop {
            let step: Merged<SelectionFound> = self.send(Method::GET, &query).await?;
            let step = all.add_missing(step);
            let earlier = std::mem::replace(&mut all.body, step);
            all.body.messages.extend(earlier.messages);
            all.body.series_names.extend(earlier.series_names);
            all.body.lost.extend(earlier.lost);
            all.body.lost.sort_unstable();
            all.body.lost.dedup();
            all.body.keep_earliest(query.limit.unwrap_or(DEFAULT_LIMIT));
            query.cursor.clone_from(&all.body.progress.cursor);
            if query.cursor.is_none() {
                return Ok(all);
            }
            self.report(&all.body.progress, all.body.matched, "found");
        }
    }
}

impl SelectionCommand {
    /// `reschedule --all`: its preview, or with a token its confirm.
    pub(super) fn shift(selection: SelectionQuery, by: String, token: Option<String>) -> Self {
        let Some(confirm) = token else {
            let query = SearchQuery { by: Some(by), ..SearchQuery::default() };
            return Self::Preview(selection, query);
        };
        let query = RescheduleSelectionQuery { by, confirm, cursor: None };
        Self::Reschedule(selection, query)
    }

    pub(super) async fn run(&self, proxy: &AdminOptions) -> anyhow::Result<Exit> {
        let steps = Box::pin(self.run_steps(proxy));
        let Some(advice) = self.advice_if_unfinished() else { return steps.await };
        let mut signals = Signals::listen()?;
        tokio::select! {
            biased;
            result = steps => result,
            _ = signals.stop_requested() => Err(anyhow::anyhow!("interrupted. {advice}")),
        }
    }

    /// How to go on after a step without a response. `None` unless this is a change.
    fn advice_if_unfinished(&self) -> Option<String> {
        let (change, backup) = match self {
            Self::List(..) | Self::Preview(..) => return None,
            Self::Cancel(_, query) => (&CANCEL, backup_id(&query.confirm, query.no_backup)),
            Self::Reschedule(..) => (&RESCHEDULE, None),
        };
        let undo = backup
            .map(|id| undo_command(&id.to_string()))
            .map(|command| format!(". To restore them, run `{command}`"));
        let (verb, remedy, undo) = (change.verb, change.remedy, undo.unwrap_or_default());
        Some(format!("Messages may have been {verb}; to finish, {remedy}{undo}"))
    }

    async fn run_steps(&self, proxy: &AdminOptions) -> anyhow::Result<Exit> {
        let result = match self {
            Self::List(selection, query) => list(Steps::new(proxy, selection), query).await,
            Self::Preview(selection, query) => preview(Steps::new(proxy, selection), query).await,
            Self::Cancel(selection, query) => {
                let query = |cursor| CancelSelectionQuery { cursor, ..query.clone() };
                confirm(Steps::new(proxy, selection), &CANCEL, query, None).await
            }
            Self::Reschedule(selection, query) => {
                let rest = SearchQuery {
                    limit: Some(0),
                    preview: Some(true),
                    by: Some(query.by.clone()),
                    resume: Some(query.confirm.clone()),
                    ..SearchQuery::default()
                };
                let query = |cursor| RescheduleSelectionQuery { cursor, ..query.clone() };
                confirm(Steps::new(proxy, selection), &RESCHEDULE, query, Some(rest)).await
            }
        };
        let problem = match result {
            Ok(exit) => return Ok(exit),
            Err(err) => match self.advice_if_unfinished() {
                Some(advice) if is_response_lost(&err) => anyhow::bail!("{err:#}. {advice}"),
                _ => err.downcast::<Problem>()?,
            },
        };
        let json = serde_json::to_value(&problem)?;
        let exit = report(problem, proxy.json);
        print(proxy, "", &json)?;
        Ok(exit)
    }
}

async fn list(mut steps: Steps<'_>, query: &ListQuery) -> anyhow::Result<Exit> {
    let page = if query.state == Some(StateFilter::Series) {
        let mut page = request_page(&steps, query).await?;
        Box::pin(series_findings::add(steps.proxy, &mut page)).await;
        page
    } else if steps.selection.needs_records() {
        search_page(&mut steps, query).await?
    } else {
        indexed_page(&mut steps, query).await?
    };
    let response = Response(hyper::Response::new(page.to_string().into()));
    let (text, exit) = super::render::<Messages>(&response, &Method::GET)?;
    print(steps.proxy, &text, &page)?;
    Ok(exit)
}

async fn search_page(steps: &mut Steps<'_>, query: &ListQuery) -> anyhow::Result<Value> {
    let ListQuery { limit, after, .. } = query.clone();
    let Merged { body, unanswered, problems, restart } =
        steps.search(SearchQuery { limit, after, ..SearchQuery::default() }).await?;
    let SelectionFound { messages, matched, lost, warning, .. } = body;
    if matched == 0 {
        note!("this searches held messages; for others, add --state delivered or cancelled");
    }
    let mut next = None;
    if messages.len() == limit.unwrap_or(DEFAULT_LIMIT) && matched > messages.len() as u64 {
        next = messages.last().and_then(|last| last.place.clone());
    }
    let count = usize::try_from(matched).ok();
    let body = Messages { messages, next, count, lost, warning, ..Messages::default() };
    Ok(serde_json::to_value(Merged { body, unanswered, problems, restart })?)
}

async fn request_page(steps: &Steps<'_>, query: &ListQuery) -> anyhow::Result<Value> {
    let all = WithSelection { selection: steps.selection.clone(), rest: query };
    let response = steps.proxy.send(Request::get(path::TIMERS).query(&all)).await?;
    Ok(response.json()?)
}

/// Adds the total, unless the page is the whole list, or a proxy cannot count.
async fn indexed_page(steps: &mut Steps<'_>, query: &ListQuery) -> anyhow::Result<Value> {
    let mut page = request_page(steps, query).await?;
    if page["next"].is_null() && query.after.is_none() {
        return Ok(page);
    }
    let count = steps.search(SearchQuery { limit: Some(0), ..SearchQuery::default() }).await;
    if let (Ok(count), Some(fields)) = (count, page.as_object_mut())
        && !count.is_partial()
    {
        fields.insert("count".to_owned(), count.body.matched.into());
    }
    Ok(page)
}

async fn preview(mut steps: Steps<'_>, query: &SearchQuery) -> anyhow::Result<Exit> {
    let verb = if query.by.is_some() { RESCHEDULE.verb } else { CANCEL.verb };
    let is_cancel = query.by.is_none();
    let query = SearchQuery { limit: Some(SAMPLES), preview: Some(true), ..query.clone() };
    let all = steps.search(query).await?;
    let SelectionFound { messages, matched, series, series_names, confirm, warning, .. } =
        all.body.clone();
    let mut text = Text::default();
    Messages { messages, warning, ..Messages::default() }.render(&mut text);
    add_missing(&mut text, &all);
    if all.is_partial() {
        text.line("INCOMPLETE: the proxies listed above may have more matching messages");
    }
    if series > 0 {
        let names = first_names(series_names.iter().take(SAMPLES));
        text.line(if is_cancel {
            format!("This ends {series} series for good, such as {names}.")
        } else {
            format!("This moves the next occurrence of {series} series, such as {names}.")
        });
    }
    if is_cancel && let Some(notice) = replacing_notice(all.body.replacing) {
        text.line(notice);
    }
    if let Some(token) = &confirm {
        text.line(format!(
            "matching messages: {matched}. Nothing was {verb} yet: repeat it with --confirm \
             {token}"
        ));
    }
    print(steps.proxy, &text.0, &serde_json::to_value(&all)?)?;
    Ok(if confirm.is_some() || all.is_partial() { Exit::Failed } else { Exit::Done })
}

/// How the command sends and reports a kind of change.
struct Change {
    method: Method,
    success: Outcome,
    verb: &'static str,
    /// What to do about an incomplete result.
    remedy: &'static str,
}

const CANCEL: Change = Change {
    method: Method::DELETE,
    success: Outcome::Cancelled,
    verb: "cancelled",
    remedy: "repeat it without --confirm",
};
const RESCHEDULE: Change = Change {
    method: Method::PATCH,
    success: Outcome::Rescheduled,
    verb: "moved",
    remedy: "repeat it with the same token, which moves no message twice",
};

/// The results of all steps of a change.
struct Totals {
    /// Has the first messages of each outcome, and every series that has ended.
    shown: Merged<Changed>,
    counts: BTreeMap<Outcome, u64>,
    saved: Vec<String>,
}

impl Totals {
    fn add(&mut self, step: Changed) {
        self.saved.extend(step.saved);
        self.shown.body.undo = step.undo.or(self.shown.body.undo.take());
        for result in step.results.messages {
            let count = self.counts.entry(result.outcome).or_default();
            *count += 1;
            if *count <= MAX_SHOWN || result.series_ended {
                self.shown.body.results.messages.push(result);
            }
        }
    }
}

/// `query` makes the parameters of a step from its cursor. `rest` previews what is left of a
/// reschedule whose token has ended, so that the user only ever repeats it with a token.
async fn confirm<Q: Serialize>(
    mut steps: Steps<'_>,
    change: &Change,
    query: impl Fn(Option<String>) -> Q,
    rest: Option<SearchQuery>,
) -> anyhow::Result<Exit> {
    let shown = Merged::complete(Changed::new(MatchedBy::Filter, Results::default()));
    let mut totals = Totals { shown, counts: BTreeMap::new(), saved: Vec::new() };
    let mut cursor = None;
    loop {
        let sent = steps.send::<SelectionChanged>(change.method.clone(), query(cursor.clone()));
        let step = match sent.await {
            Ok(step) => totals.shown.add_missing(step),
            Err(err) => {
                let problem = as_problem(&err);
                if cursor.is_none() && problem.restart != Some(Restart::Resume) {
                    return Err(err);
                }
                // The results of the earlier steps must still be shown.
                totals.shown.add_problem("", &problem);
                break;
            }
        };
        totals.add(step.changed);
        let changed = totals.counts.get(&change.success).copied().unwrap_or(0);
        steps.report(&step.progress, changed, change.verb);
        cursor = step.progress.cursor;
        if cursor.is_none() {
            break;
        }
    }
    let Totals { mut shown, counts, saved } = totals;
    let has_ended = shown.restart.take_if(|it| *it == Restart::Resume).is_some();
    let rest = match rest.filter(|_| has_ended) {
        Some(query) => preview_rest(&mut steps, query, &mut shown.problems).await,
        None => None,
    };
    let mut exit = shown.body.exit(&change.method, shown.is_partial());
    let mut text = Text::default();
    shown.body.render(&mut text);
    further_undo_ids(&mut text, shown.body.undo.as_deref(), &saved.join(", "));
    let counts = BTreeMap::from_iter(counts.into_iter().map(|(it, count)| (it.as_str(), count)));
    let outcomes = Vec::from_iter(counts.iter().map(|(name, count)| format!("{count} {name}")));
    text.field("outcomes", outcomes.join(", "));
    saved.iter().for_each(|files| text.field("saved", files));
    add_missing(&mut text, &shown);
    if let Some(SelectionFound { matched, confirm: Some(token), .. }) = &rest {
        text.line(format!(
            "INCOMPLETE: matching messages that are not moved yet: {matched}; repeat it with \
             --confirm {token}"
        ));
    } else if rest.is_some() && shown.body.is_decided() {
        text.line("no matching message is left to move, but some may have been delivered already");
        exit = Exit::TooLate;
    } else if exit == Exit::Failed {
        let remedy = if shown.restart.is_some() { "see the problems above" } else { change.remedy };
        text.line(format!("INCOMPLETE: matching messages may remain; {remedy}"));
    }
    shown.body.complete = exit != Exit::Failed;
    if !saved.is_empty() {
        shown.body.saved = Some(saved.join(", "));
    }
    let mut json = serde_json::to_value(&shown)?;
    json["outcomes"] = json!(counts);
    if let Some(token) = rest.and_then(|it| it.confirm) {
        json["confirm"] = token.into();
    }
    print(steps.proxy, &text.0, &json)?;
    Ok(exit)
}

/// The proxy's refusal, or the reason why there is no response.
fn as_problem(err: &anyhow::Error) -> Problem {
    err.downcast_ref().cloned().unwrap_or_else(|| Problem::unavailable(format!("{err:#}")))
}

/// Follows [`Restart::Resume`]. Returns the preview, or adds the reason for its failure to
/// `problems`.
async fn preview_rest(
    steps: &mut Steps<'_>,
    query: SearchQuery,
    problems: &mut Vec<String>,
) -> Option<SelectionFound> {
    match steps.search(query).await {
        Ok(all) if all.is_partial() && all.body.confirm.is_none() => problems.extend(all.problems),
        Ok(all) => return Some(all.body),
        Err(err) => problems.push(format!("{err:#}")),
    }
    None
}

fn add_missing<T>(text: &mut Text, all: &Merged<T>) {
    text.field("unanswered", all.unanswered.join(", "));
    text.field("problems", as_flags(&all.problems.join(", ")));
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader};

    use super::*;
    use crate::api::undo::BackupId;

    #[test]
    fn a_backup_under_another_id_gets_its_own_undo() {
        let (own, other) = (BackupId(1).to_string(), BackupId(2).to_string());
        let file = |id: &str, step: u32| {
            format!("cancelled/2027-01-10T09-02-01.111Z-{id}-{step}.jsonl (my-peer:1)")
        };
        let saved = [file(&own, 0), file(&other, 0), file(&other, 500)].join(", ");
        let mut text = Text::default();
        further_undo_ids(&mut text, Some(&own), &saved);
        assert_eq!(text.0, format!("and for the other files: {}\n", undo_command(&other)));
        let mut text = Text::default();
        for saved in ["", "cancelled/2027-01-10T09-02-01.111Z-00000000000000ab.jsonl"] {
            further_undo_ids(&mut text, Some(&own), saved);
        }
        assert_eq!(text.0, "and for the other files: import each at its proxy\n");
    }

    #[tokio::test]
    async fn a_cancel_whose_response_is_lost_names_its_backup() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(stream).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        });
        let proxy = AdminOptions { admin, ..AdminOptions::default() };
        let query = CancelSelectionQuery { confirm: "token".into(), cursor: None, no_backup: None };
        let cancel = SelectionCommand::Cancel(SelectionQuery::default(), query);

        let lost = Box::pin(cancel.run_steps(&proxy)).await.unwrap_err().to_string();

        let id = backup_id("token", None).unwrap().to_string();
        for part in ["may have been cancelled", CANCEL.remedy, id.as_str()] {
            assert!(lost.contains(part), "{lost}");
        }
    }
}
