//! The commands that send one request to a running proxy's admin API, and print the response.

pub(super) mod connection;
mod consumers;
mod expired;
mod find;
pub(crate) mod flags;
mod host_settings;
mod render;
mod selection;
mod series_findings;

use std::io::Write;
use std::process::ExitCode;

use anyhow::Context;
use hyper::{Method, StatusCode};

pub(crate) use self::connection::AdminOptions;
pub(crate) use self::render::Render;
use self::selection::SelectionCommand;
use crate::api::client::{Request, Response};
use crate::api::messages::{Message, Messages};
use crate::api::problem::Problem;
use crate::api::search::FindQuery;
use crate::api::{Merged, path};
use crate::cli::text::Text;
use crate::clock::{Clock, SystemClock};
use crate::config::times::parse_time;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Done = 0,
    /// Failed, partial or undecided.
    Failed = 1,
    /// A message was delivered, or may have been.
    TooLate = 3,
    NotFound = 4,
    Usage = 64,
}

type Rendered = Result<(String, Exit), Problem>;

/// A request, and how to print its response.
#[derive(Debug)]
pub(crate) struct AdminCommand {
    request: Request,
    /// Sent in turn, as long as nothing is found.
    pub(crate) fallbacks: Vec<Request>,
    pub(crate) is_lookup_by_id: bool,
    /// Tried after the fallbacks.
    id_in_topic: Option<Box<IdInTopic>>,
    /// Replaces the requests, unless the proxy has no route for it.
    search: Option<FindQuery>,
    delivers_expired: bool,
    /// A lookup of the messages, and a delay from now that must not make any of them earlier.
    pub(crate) postponement: Option<Box<(Self, String)>>,
    /// Replaces `request` by as many steps as it needs.
    steps: Option<Box<SelectionCommand>>,
    render: fn(&Response, &Method) -> Rendered,
}

/// A request by id for a command that also gives a topic. Routes by id take no topic.
#[derive(Debug)]
struct IdInTopic {
    id: String,
    topic: String,
    tag: Option<String>,
    request: Request,
}

impl IdInTopic {
    /// `None` if no message has the id, the topic and the tag.
    async fn send(&self, proxy: &AdminOptions) -> anyhow::Result<Option<Response>> {
        let lookup = proxy.send(Request::get(&path::of_message(&self.id))).await?;
        let found = match lookup.json::<Messages>() {
            Ok(found) => found,
            Err(problem) if problem.is_not_found() => return Ok(None),
            Err(_) => return Ok(Some(lookup)),
        };
        if !found.messages.iter().any(|it| self.matches(it)) {
            return Ok(None);
        }
        Ok(Some(proxy.send(self.request.clone()).await?))
    }

    fn matches(&self, message: &Message) -> bool {
        message.id.eq_ignore_ascii_case(&self.id)
            && message.topic.as_ref() == Some(&self.topic)
            && (self.tag.is_none() || message.tag == self.tag)
    }
}

/// A single request, whose response is a `T`.
fn command<T: Render>(request: Request) -> AdminCommand {
    AdminCommand {
        request,
        fallbacks: Vec::new(),
        is_lookup_by_id: false,
        id_in_topic: None,
        search: None,
        delivers_expired: false,
        postponement: None,
        steps: None,
        render: render::<T>,
    }
}

impl From<SelectionCommand> for AdminCommand {
    fn from(steps: SelectionCommand) -> Self {
        Self { steps: Some(Box::new(steps)), ..command::<Messages>(Request::get(path::SELECTION)) }
    }
}

impl AdminCommand {
    async fn send(&self, proxy: &AdminOptions) -> anyhow::Result<Response> {
        if self.delivers_expired {
            return Box::pin(expired::deliver(proxy, &self.request)).await;
        }
        let mut response = proxy.send(self.request.clone()).await?;
        for fallback in &self.fallbacks {
            // 503 means that a peer did not respond. The argument may still match as a key or name.
            let may_match = response.0.status() == StatusCode::SERVICE_UNAVAILABLE
                && self.is_lookup_by_id
                && !is_rejected_at_gate(&response);
            if response.0.status() == StatusCode::NOT_FOUND || may_match {
                response = proxy.send(fallback.clone()).await?;
            }
        }
        if let Some(by_id) = &self.id_in_topic
            && response.0.status() == StatusCode::NOT_FOUND
        {
            return Ok(by_id.send(proxy).await?.unwrap_or(response));
        }
        Ok(response)
    }

    /// People read `+15m` as "later than now planned", but it counts from now.
    async fn check_postponement(&self, proxy: &AdminOptions) -> anyhow::Result<Option<Problem>> {
        let Some((lookup, delay)) = self.postponement.as_deref() else { return Ok(None) };
        let due_ms = parse_time(delay, SystemClock::new().wall_ms())?;
        let response = lookup.send(proxy).await?;
        if is_rejected_at_gate(&response) {
            return Ok(response.json::<Messages>().err());
        }
        let found = response.json::<Messages>().unwrap_or_default();
        let later = found.messages.iter().find(|it| it.ended.is_none() && it.due_ms > Some(due_ms));
        Ok(later.and_then(|it| it.due.as_ref()).map(|due| {
            let plain = delay.trim_start_matches('+');
            let cause = format!(
                "{delay} counts from now, so it would move a message that is due at {} earlier; \
                 give a date, or write {plain} if that is intended",
                Text::date(due)
            );
            Problem::of("--due", cause)
        }))
    }
}

/// Such a response says nothing about the message.
fn is_rejected_at_gate(response: &Response) -> bool {
    response.0.headers().contains_key(hyper::header::RETRY_AFTER)
}

pub(crate) async fn run(proxy: &AdminOptions, command: &AdminCommand) -> anyhow::Result<ExitCode> {
    if let Some(steps) = &command.steps {
        return Ok(ExitCode::from(steps.run(proxy).await? as u8));
    }
    if let Some(query) = &command.search
        && let Some(exit) = Box::pin(find::run(proxy, query.clone())).await?
    {
        return Ok(ExitCode::from(exit as u8));
    }
    if let Some(problem) = command.check_postponement(proxy).await? {
        return Ok(ExitCode::from(report(problem, false) as u8));
    }
    let response = command.send(proxy).await?;
    let json: serde_json::Value = serde_json::from_slice(response.0.body())
        .context("the server is not a timer proxy")
        .with_context(|| proxy.no_response())?;
    let (text, exit) = match (command.render)(&response, &command.request.method) {
        Ok(rendered) => rendered,
        Err(problem) => (String::new(), report(problem, proxy.json)),
    };
    print(proxy, &text, &json)?;
    Ok(ExitCode::from(exit as u8))
}

fn print(proxy: &AdminOptions, text: &str, json: &serde_json::Value) -> anyhow::Result<()> {
    let text = if proxy.json { format!("{json:#}\n") } else { text.to_owned() };
    std::io::stdout().write_all(text.as_bytes()).context("cannot write to stdout")
}

fn render<T: Render>(response: &Response, method: &Method) -> Rendered {
    let (merged, mut text) = (response.json::<Merged<T>>()?, Text::default());
    merged.body.render(&mut text);
    text.field("unanswered", merged.unanswered.join(", "));
    text.field("problems", as_flags(&merged.problems.join(", ")));
    let exit = merged.body.exit(method, merged.is_partial());
    if exit == Exit::Failed && merged.is_partial() {
        text.line(match merged.restart {
            Some(_) => "INCOMPLETE: matching messages may remain; see the problems above",
            None => merged.body.partial_notice(),
        });
    }
    Ok((text.0, exit))
}

fn report(problem: Problem, is_quiet: bool) -> Exit {
    let exit = match problem.status() {
        StatusCode::NOT_FOUND => Exit::NotFound,
        StatusCode::BAD_REQUEST => Exit::Usage,
        _ => Exit::Failed,
    };
    if !is_quiet {
        let (mut text, detail) = (Text::default(), as_flags(&problem.detail));
        if problem.is_preview() {
            let samples = Messages { messages: problem.preview.samples, ..Messages::default() };
            if !samples.messages.is_empty() {
                samples.render(&mut text);
            }
            text.line(detail);
        } else {
            text.field("error", detail);
        }
        note!("{}", text.0.trim_end());
    }
    exit
}

/// Rewrites the remedy in an error from query parameters to flags.
fn as_flags(detail: &str) -> String {
    detail
        .replace("repeat it with confirm=", "repeat it with --confirm ")
        .replace("repeat it with expect=", "repeat it with --expect ")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::api::changes::Changed;

    fn rendered<T: Render>(body: &Value, method: &Method) -> (String, Exit) {
        render::<T>(&Response(hyper::Response::new(body.to_string().into())), method).unwrap()
    }

    #[test]
    fn escapes_user_supplied_text() {
        assert_eq!(path::of_message("a/b c?"), "/api/v1/timers/a%2Fb%20c%3F");
        let message = json!({"id": "40", "state": "in-doubt", "keys": "\u{1b}[2Jk\n", "tag": ""});
        let one = rendered::<Messages>(&json!({"by": "id", "messages": [message]}), &Method::GET);
        assert_eq!(one.0, "id         40\nstate      in-doubt\nkeys       \\u{1b}[2Jk\\u{a}\n");
        let page = rendered::<Messages>(
            &json!({"messages": [message], "next": "5.1", "unanswered": ["b"]}),
            &Method::GET,
        );
        let table = "ID  STATE     KEYS\n40  in-doubt  \\u{1b}[2Jk\\u{a}\n";
        assert_eq!(page, (format!("{table}next: 5.1\nunanswered: b\n"), Exit::Done));
    }

    #[test]
    fn a_confirm_that_would_fail_again_points_to_its_problem() {
        for (restart, is_pointed_to) in [(json!("preview"), true), (Value::Null, false)] {
            let body =
                json!({"by": "filter", "messages": [], "problems": ["b: no"], "restart": restart});
            let (text, exit) = rendered::<Changed>(&body, &Method::DELETE);
            assert_eq!((text.contains("problems above"), exit), (is_pointed_to, Exit::Failed));
        }
    }

    #[test]
    fn the_exit_code_follows_the_worst_outcome() {
        for (method, by, outcomes, unanswered, exit) in [
            (Method::DELETE, "key", &["never", "never"][..], &[][..], Exit::Done),
            (Method::DELETE, "key", &["never", "maybe"], &[], Exit::TooLate),
            (Method::DELETE, "key", &["delivered", "undecided"], &[], Exit::Failed),
            (Method::DELETE, "filter", &[], &[], Exit::Done),
            (Method::DELETE, "key", &["never"], &["b"], Exit::Failed),
            (Method::DELETE, "id", &["never"], &["b"], Exit::Failed),
            (Method::PATCH, "key", &["moved", "never"], &[], Exit::TooLate),
        ] {
            let messages: Vec<_> =
                outcomes.iter().map(|it| json!({"id": "1", "outcome": it})).collect();
            let body = json!({"by": by, "messages": messages, "unanswered": unanswered});
            assert_eq!(rendered::<Changed>(&body, &method).1, exit, "{body}");
        }
    }
}
