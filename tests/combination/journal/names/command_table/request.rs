//! Runs one command or HTTP request of the table.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::fixture::Fixture;
use super::table::Column;
use super::target::Target;
use crate::child_guard::now_ms;
use crate::command::Output;
use crate::http::Request;
use crate::journal::{A, Side, TOPIC};

pub(super) const FULL_TOKEN: &str = "full-0123456789abcdef";
const READ_TOKEN: &str = "read-0123456789abcdef";
const APP_TOKEN: &str = "app-0123456789abcdef";
const OTHER_APP_TOKEN: &str = "other-0123456789abcdef";
const TEAM_TOKEN: &str = "team-0123456789abcdef";
const OTHER_TEAM_TOKEN: &str = "other-team-0123456789abcdef";

#[derive(Default)]
pub(super) struct Reply {
    /// The exit code or HTTP status.
    pub(super) code: i32,
    /// Both streams of a command, or the headers and the body of a response.
    pub(super) output: String,
}

pub(super) fn token_file() -> String {
    format!(
        "operator full {FULL_TOKEN}\nviewer read {READ_TOKEN}\nshop app {APP_TOKEN} {TOPIC}\n\
         billing app {OTHER_APP_TOKEN} Bills\norders team {TEAM_TOKEN} Ord*\n\
         bills team {OTHER_TEAM_TOKEN} Bill*\n"
    )
}

pub(super) fn token_of(column: Column) -> &'static str {
    match column {
        Column::ReadToken => READ_TOKEN,
        Column::AppToken => APP_TOKEN,
        Column::OtherAppToken => OTHER_APP_TOKEN,
        Column::TeamToken => TEAM_TOKEN,
        Column::OtherTeamToken => OTHER_TEAM_TOKEN,
        _ => FULL_TOKEN,
    }
}

/// The method, path and body of a request. `None` for a command.
pub(super) fn as_route(request: &str) -> Option<(&str, &str, &str)> {
    let (method, rest) = request.split_once(' ')?;
    if method.contains(char::is_lowercase) {
        return None;
    }
    let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
    Some((method, path, body))
}

impl Fixture {
    pub(super) fn request(&self, at: Side, token: &str, text: &str, target: &mut Target) -> Reply {
        let Some((method, path, body)) = as_route(text) else {
            return self.run_command(at, token, text, target);
        };
        let path = self.fill_in(path, target).replace('%', "%25");
        let request = Request::api(method, &path).body(&self.fill_in(body, target));
        let response = self.api(at, token, request);
        remember_fields(&response.body, target);
        let output = format!("{:?}\n{}\n", response.headers, response.body);
        Reply { code: response.status.into(), output }
    }

    fn run_command(&self, at: Side, token: &str, text: &str, target: &Target) -> Reply {
        let member = &self.test.group.members[at];
        let token_path = member.settings.dir.join("token");
        fs::write(&token_path, token).unwrap();
        let mut command = Command::new(crate::BINARY);
        command.env("ROCKETMQ_TIMER_PROXY_ADMIN", &member.endpoint.admin);
        command.env("ROCKETMQ_TIMER_PROXY_LISTEN", &member.endpoint.namesrv);
        command.env("ROCKETMQ_TIMER_PROXY_TOKEN_FILE", &token_path);
        for word in text.split(' ') {
            if word == "{file}" {
                let file = member.settings.dir.join(format!("{}.jsonl", target.key));
                let trailer = r#"{"messages":1,"complete":true}"#;
                fs::write(&file, format!("{}\n{trailer}\n", target.first_line)).unwrap();
                command.arg(file);
            } else if word == "{dump}" {
                let file = member.settings.dir.join(format!("{}.dump", target.key));
                fs::write(&file, row_of(target)).unwrap();
                command.arg(file);
            } else {
                command.arg(self.fill_in(word, target));
            }
        }
        let output = Output::of(&mut command);
        Reply { code: output.code.unwrap_or(-1), output: output.text() }
    }

    fn fill_in(&self, template: &str, target: &Target) -> String {
        let values = [
            ("{topic}", target.topic.clone()),
            ("{name}", target.name.clone()),
            ("{key}", target.key.clone()),
            ("{id}", target.id.clone()),
            ("{first-id}", target.first_id.clone()),
            ("{held-id}", target.held_id.clone()),
            ("{due}", target.due_ms.to_string()),
            ("{later}", target.later_ms.to_string()),
            ("{a}", format!("a{}", target.typo)),
            ("{b}", format!("b{}", target.typo)),
            ("{peer}", self.test.group.members[A].endpoint.admin.clone()),
            ("{cluster}", self.cluster.namesrv()),
            ("{confirm}", target.confirm.clone()),
            ("{reservation}", target.reservation.to_string()),
            ("{ids}", json!(target.reserved_ids).to_string()),
            ("{line}", target.first_line.clone()),
            ("{row}", row_of(target)),
        ];
        let mut text = template.to_owned();
        for (placeholder, value) in values {
            text = text.replace(placeholder, &value);
        }
        text
    }
}

/// A row with the target's name, from a dump that was taken before the target was sent.
fn row_of(target: &Target) -> String {
    let row = json!({
        "topic": target.topic, "dueMs": target.later_ms, "body": "row",
        "properties": {"SCHEDULE_NAME": target.name}, "acceptedMs": now_ms() - 600_000,
    });
    row.to_string()
}

/// Keeps what a later request of the cell may need.
fn remember_fields(body: &str, target: &mut Target) {
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    if let Some(confirm) = body["confirm"].as_str() {
        target.confirm = confirm.to_owned();
    }
    if let Some(reservation) = body["reservation"].as_i64() {
        target.reservation = reservation;
        target.reserved_ids = serde_json::from_value(body["ids"].clone()).unwrap();
    }
}
