//! `find`: repeats the steps of the proxy's search, and prints its conclusion first.

use anyhow::Context;
use hyper::Method;
use serde_json::{Value, json};

use super::connection::AdminOptions;
use super::render::{Render, finding, state};
use super::selection::PROGRESS_INTERVAL;
use super::{Exit, consumers, print, report};
use crate::api::client::Request;
use crate::api::messages::{FindingKind, MatchedBy, Message};
use crate::api::problem::Problem;
use crate::api::search::{FindQuery, FindResult, Searched};
use crate::api::{Merged, header, path};
use crate::cli::text::{Text, escaped, truncated};
use crate::clock::since_boot;

const MAX_LABEL_COLUMNS: usize = 64;

/// `None` if the proxy is of release 0.6.0, which has no such route, as during an upgrade.
pub(super) async fn run(proxy: &AdminOptions, query: FindQuery) -> anyhow::Result<Option<Exit>> {
    let response = proxy.send(request(&query)).await?;
    let first = match response.json::<Merged<FindResult>>() {
        Ok(first) => first,
        Err(_) if response.header(header::RELEASE).is_none() => return Ok(None),
        Err(problem) => {
            print(proxy, "", &serde_json::to_value(&problem)?)?;
            return Ok(Some(report(problem, proxy.json)));
        }
    };
    let mut result = finish(proxy, query.clone(), first).await;
    let headline = headline(&query, &result.body);
    let is_partial = result.is_partial();
    // A script that asks for `order-1` must not take `order-10` for it.
    let (exit, json) = if result.body.conclusion.exact {
        (result.body.found.exit(&Method::GET, is_partial), serde_json::to_value(&result)?)
    } else if result.body.conclusion.searched == Searched::Incomplete {
        (Exit::Failed, as_error(Problem::unavailable(&headline), &result)?)
    } else {
        (Exit::NotFound, as_error(Problem::not_found(&headline), &result)?)
    };
    let mut text = Text::default();
    text.line(headline);
    render_messages(&mut result.body, &mut text);
    consumers::add(&result.body, &mut text);
    text.field("unanswered", result.unanswered.join(", "));
    text.field("problems", result.problems.join(", "));
    if is_partial && exit != Exit::Done {
        text.line("INCOMPLETE: further messages may match; see above");
    }
    print(proxy, &text.0, &json)?;
    Ok(Some(exit))
}

fn request(query: &FindQuery) -> Request {
    Request::get(path::SEARCH).query(query)
}

/// The first step has decided the exit code, so a later failure only makes the result incomplete.
async fn finish(
    proxy: &AdminOptions,
    mut query: FindQuery,
    mut result: Merged<FindResult>,
) -> Merged<FindResult> {
    let mut next_report = since_boot() + PROGRESS_INTERVAL;
    while let Some(progress) = result.body.progress.take() {
        if since_boot() >= next_report {
            next_report = since_boot() + PROGRESS_INTERVAL;
            let place = if progress.in_history { "the history" } else { "the held messages" };
            let so_far =
                worst(&result.body).map(|it| format!("; so far {}", escaped(&summary(it))));
            note!(
                "no exact match; searching {place} for parts of keys and names: {}%{}",
                progress.percent,
                so_far.unwrap_or_default()
            );
        }
        query.cursor = Some(progress.cursor);
        match proxy.send(request(&query)).await.and_then(|step| Ok(step.json()?)) {
            Ok(step) => result = step,
            Err(err) => result.problems.push(format!("the search has stopped: {err:#}")),
        }
    }
    result
}

/// Without an exact match, the JSON is an error, which has the other matches in `similar`.
fn as_error(mut problem: Problem, result: &Merged<FindResult>) -> anyhow::Result<Value> {
    problem.unanswered.clone_from(&result.unanswered);
    let mut error = serde_json::to_value(problem)?;
    let fields = error.as_object_mut().context("an error is not an object")?;
    fields.insert("similar".to_owned(), json!(result));
    Ok(error)
}

fn worst(result: &FindResult) -> Option<&Message> {
    result.found.messages.get(result.conclusion.worst?)
}

fn headline(query: &FindQuery, result: &FindResult) -> String {
    let Some(message) = worst(result) else { return absence(query, result) };
    let count = result.found.messages.len();
    let least = if result.found.more { "at least " } else { "" };
    let text = &query.text;
    let among = match (result.conclusion.exact, count) {
        (true, 1) => String::new(),
        (true, _) => format!(" (the most urgent of {least}{count} matches)"),
        (false, 1) => format!(" (no exact match; its key or name contains {text:?})"),
        (false, _) => format!(
            " (no exact match; the most urgent of {least}{count} whose key or name contains \
             {text:?})"
        ),
    };
    let unchecked = match (&result.consumption_error, &result.consumption) {
        (Some(_), _) => "; the consumers were not looked up",
        (None, Some(it)) if it.more => "; the consumers of earlier messages were not looked up",
        (None, _) => "",
    };
    format!("{}{among}{unchecked}", summary(message))
}

fn summary(message: &Message) -> String {
    let names = [&message.name, &message.keys, &message.unique_key];
    let label = names.into_iter().flatten().find(|it| !it.trim().is_empty()).unwrap_or(&message.id);
    let topic = message.topic.as_ref().map(|it| format!(" in {it}")).unwrap_or_default();
    let time = match (&message.ended, &message.due) {
        (Some(ended), _) => format!(" at {}", Text::date(ended)),
        (None, Some(due)) if message.state.is_held() => format!(", due at {}", Text::date(due)),
        (None, _) => String::new(),
    };
    let finding = match message.finding.as_deref() {
        Some(it) if it.kind == FindingKind::ExpiredRun => format!("; {}", finding(it)),
        Some(it) => format!("; consumers: {}", finding(it)),
        None => String::new(),
    };
    let (label, state) = (truncated(label, MAX_LABEL_COLUMNS), state(message).unwrap_or_default());
    format!("{label}{topic}: {state}{time}{finding}")
}

/// Says only what has been searched, because a message may have left the history.
fn absence(query: &FindQuery, result: &FindResult) -> String {
    let conclusion = &result.conclusion;
    let whole = if query.name == Some(true) { "name" } else { "id, key or name" };
    let (verdict, role) = match conclusion.searched {
        Searched::Ids => ("not found", "id; for a key or name, add --topic".to_owned()),
        Searched::Whole => ("not found", whole.to_owned()),
        Searched::Parts => ("not found", format!("{whole}, or in a key or name")),
        Searched::Incomplete => ("undecided", format!("{whole}, at the proxies that responded")),
    };
    let topic = query.topic.as_ref().map(|it| format!(" of {it}")).unwrap_or_default();
    let tag = query.tag.as_ref().map(|it| format!(" with the tag {it}")).unwrap_or_default();
    format!(
        "{verdict}: no message{topic}{tag} that is held or in the history (up to {}) has {:?} as its {role}",
        conclusion.history, query.text
    )
}

fn render_messages(result: &mut FindResult, text: &mut Text) {
    text.field("exact matches in other topics", result.conclusion.other_topics.join(", "));
    let found = &mut result.found;
    if found.messages.is_empty() {
        return text.optional("warning", found.warning.as_ref());
    }
    if result.conclusion.exact {
        return found.render(text);
    }
    // As in a lookup, a single message is shown in full.
    found.by = (found.messages.len() == 1).then_some(MatchedBy::Filter);
    let has_more = std::mem::take(&mut found.more);
    found.render(text);
    if has_more {
        text.line("further keys or names contain the text; `list --contains` shows them all");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::consumption::Consumption;

    #[test]
    fn the_headline_says_if_a_dead_letter_could_have_been_missed() {
        let mut result = FindResult::default();
        result.found.messages.push(Message::default());
        result.conclusion.worst = Some(0);
        let has_remark =
            |it: &FindResult| headline(&FindQuery::default(), it).ends_with("not looked up");
        assert!(!has_remark(&result));
        let consumption = Some(Consumption { deliveries: Vec::new(), more: true });
        assert!(has_remark(&FindResult { consumption, ..result.clone() }));
        assert!(has_remark(&FindResult { consumption_error: Some("busy".into()), ..result }));
    }
}
