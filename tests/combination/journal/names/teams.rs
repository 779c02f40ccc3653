//! A team sees and changes only its own topics. `teams/reads.txt` has the reading routes, and the
//! table of commands has the changes that name a topic.

use serde_json::Value;

use super::Test;
use super::sender::{DUE, named, with_expiry};
use super::series::series;
use crate::child_guard::{now_ms, poll_until};
use crate::http::{Request, Response};
use crate::journal::{A, B, Side, TOPIC};
use crate::releases;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Setup};
use crate::wire::Record;

const FULL_TOKEN: &str = "full-0123456789abcdef";
const TEAM_TOKEN: &str = "team-0123456789abcdef";
const OTHER_TOPIC: &str = "Bills";
/// Begins each name and body of the other team.
const OTHER_WORD: &str = "hidden7";

/// What a team has created.
struct Holdings {
    /// Of a pending message at `B`.
    id: String,
    undo_id: String,
}

/// The request, and the responses to the full token and to the team's.
fn rows() -> Vec<[&'static str; 3]> {
    let lines = include_str!("teams/reads.txt").lines();
    let rows = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| Vec::from_iter(row.split('|').map(str::trim)).try_into().expect(row)).collect()
}

fn full_path(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/{path}") }
}

impl Test {
    /// `role_at_b` is what the team's token is at `B`.
    fn with_team(role_at_b: &str) -> Self {
        let mut test = Self::new(Setup::default());
        test.broker.add_topic(OTHER_TOPIC);
        for (side, role) in [(A, "team"), (B, role_at_b)] {
            let topics = if role == "team" { " Ord*" } else { "" };
            let tokens = format!("operator full {FULL_TOKEN}\nshop {role} {TEAM_TOKEN}{topics}\n");
            let settings = &mut test.group.members[side].settings;
            settings.set_file_flag("--admin-token-file", "tokens", &tokens);
        }
        test
    }

    #[track_caller]
    fn call_as(&self, token: &str, request: &str, body: &str, status: u16) -> Value {
        let (method, path) = request.split_once(' ').unwrap();
        let request = Request::api(method, path).token(token).body(body);
        let response = self.group.members[A].endpoint.send(request);
        assert_eq!(response.status, status, "{method} {path}: {response:?}");
        response.json()
    }

    /// Returns the id.
    fn hold_in(&mut self, at: Side, topic: &str, mut message: Record, body: &str) -> String {
        message.topic = topic.into();
        message.body = body.to_owned().into();
        message.set("KEYS", "shared");
        self.accept(at, &message).get("msgId").to_owned()
    }

    /// Holds `count` messages at each proxy, and the others that `reads.txt` describes.
    fn create_holdings(
        &mut self,
        topic: &str,
        word: &str,
        count: usize,
        delay_ms: i64,
    ) -> Holdings {
        for number in 0..2 * count {
            let name = format!("{word}-{number}");
            self.hold_in([A, B][number % 2], topic, named(&name, "replace", delay_ms), word);
        }
        let name = format!("{word}-series");
        let mut registration = series(&name, "1d");
        registration.set(DUE, now_ms() + delay_ms);
        self.hold_in(B, topic, registration, word);
        let expired = with_expiry(named(&format!("{word}-expired"), "replace", -HOUR), 1_000);
        self.hold_in(B, topic, expired, word);
        self.hold_in(B, topic, named(&format!("{word}-cancelled"), "replace", 5 * HOUR), word);

        let call = |request: String, body, status| self.call_as(FULL_TOKEN, &request, body, status);
        let cancel = format!("DELETE timers?topic={topic}&from=4h&to=6h");
        let preview = call(cancel.clone(), "", 409);
        let confirm = preview["confirm"].as_str().unwrap();
        let cancelled = call(format!("{cancel}&confirm={confirm}"), "", 200);
        call(format!("PUT rates?topic={topic}"), r#"{"perSecond": 100}"#, 200);
        call(format!("PUT series/pauses?topic={topic}&name={name}"), "", 200);
        let found = call(format!("GET timers?topic={topic}&name={word}-1"), "", 200);
        Holdings {
            id: found["messages"][0]["id"].as_str().unwrap().to_owned(),
            undo_id: cancelled["undo"].as_str().unwrap().to_owned(),
        }
    }

    /// Messages expire and leave the counts in the background.
    fn await_holdings(&self) {
        let get = |path: &str| self.call_as(FULL_TOKEN, &format!("GET {path}"), "", 200);
        let is_ready = || {
            let has_expired = get("timers?state=expired")["messages"][1].is_object();
            (has_expired && get("selection?limit=0")["matched"] == 8).then_some(())
        };
        poll_until(TIMEOUT, || "two expired and eight pending messages".into(), is_ready);
    }
}

/// How a response differs from its cell. An error may quote its request.
fn faults_of(path: &str, response: &Response, cell: &str, secrets: &[&str]) -> Vec<String> {
    let has = |text: &str| response.body.contains(text);
    let json: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let field = |pointer: &str| json.pointer(pointer).cloned().unwrap_or_default();
    let is_met = |word: &str| match (word, word.split_once('='), word.split_once('#')) {
        ("any", ..) => true,
        ("own", ..) => has(TOPIC),
        ("other", ..) => has(OTHER_TOPIC),
        (_, Some((pointer, value)), _) => field(pointer) == value.parse::<Value>().unwrap(),
        (_, _, Some((pointer, length))) => {
            field(pointer).as_array().map(Vec::len) == length.parse().ok()
        }
        (status, ..) => response.status.to_string() == status,
    };
    let mut faults = Vec::from_iter(cell.split(' ').filter(|it| !is_met(it)).map(str::to_owned));
    if !cell.split(' ').any(|word| word == "other" || word == "any") {
        let is_quoted = |text: &str| response.status != 200 && path.contains(text);
        let leaked = secrets.iter().filter(|it| has(it) && !is_quoted(it));
        faults.extend(leaked.map(|it| format!("no {it}")));
    }
    faults
}

fn check_reads(test: &Test, own: &Holdings, other: &Holdings) {
    let secrets = [OTHER_TOPIC, OTHER_WORD, &other.id, &other.undo_id];
    let mut failures = Vec::new();
    for [path, of_full, of_team] in rows() {
        let path = full_path(path).replace("{own}", &own.id).replace("{other}", &other.id);
        let get = || Request::get(&path);
        let forwarded = get().token(&format!("{TEAM_TOKEN} team=Ord*")).local();
        for (caller, at, request, cell) in [
            ("full", A, get().token(FULL_TOKEN), of_full),
            ("team", A, get().token(TEAM_TOKEN), of_team),
            ("forwarded", B, forwarded, ""),
            ("no token", A, get(), ""),
        ] {
            let response = test.group.members[at].endpoint.send(request);
            assert_ne!(response.status, 0, "{path}");
            let status = response.status.to_string();
            let cell = if cell.is_empty() { status.as_str() } else { cell };
            let faults = faults_of(&path, &response, cell, &secrets);
            if !faults.is_empty() {
                failures.push(format!("{path} [{caller}]: expected {faults:?} in {response:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// The index lists the methods of each route of the API. The other endpoints only read.
fn check_every_reading_route_has_a_row(test: &Test) {
    let without_query = |[path, ..]: [&str; 3]| full_path(path.split('?').next().unwrap());
    let covered = Vec::from_iter(rows().into_iter().map(without_query));
    let index = test.group.members[A].endpoint.send(Request::get("/")).body;
    let has_change =
        |line: &str| ["POST: ", "PUT: ", "PATCH: ", "DELETE: "].iter().any(|it| line.contains(it));
    let reading = index.lines().filter(|line| line.contains("GET: ") || !has_change(line));
    let paths = reading.filter_map(|line| line.split(' ').next()).filter(|it| it.starts_with('/'));
    let paths = Vec::from_iter(paths.map(|path| path.replace("{id}", "{own}")));
    assert!(paths.len() > 20, "{index}");
    let missing = Vec::from_iter(paths.iter().filter(|path| !covered.contains(path)));
    assert!(missing.is_empty(), "add these routes to teams/reads.txt: {missing:?}");
}

fn check_changes(test: &Test, own: &Holdings, other: &Holdings) {
    let team = |request: &str, body: &str, status| test.call_as(TEAM_TOKEN, request, body, status);
    team("PUT quotas?topic=Orders", r#"{"maxPending": 5}"#, 200);
    team("PUT quotas?topic=Orders", r#"{"maxPending": 6}"#, 403);
    team("PUT quotas?topic=Orders", r#"{"maxPending": 1}"#, 200);
    team("DELETE quotas?topic=Orders", "", 403);
    assert!(team("GET status", "", 200).to_string().contains(r#""needsOperator":true"#));
    let undo = |of: &Holdings| team(&format!("POST undo?id={}", of.undo_id), "", 200);
    assert_eq!(undo(own)["rejected"], 1, "beyond the quota");
    test.call_as(FULL_TOKEN, "DELETE quotas?topic=Orders", "", 200);
    assert_eq!(undo(own)["restored"], 1);
    assert_eq!(undo(other)["files"], 0);

    let preview = team("DELETE expired", "", 409);
    let discard = format!("DELETE expired?confirm={}", preview["confirm"].as_str().unwrap());
    assert_eq!(team(&discard, "", 200)["discarded"], 1);
    assert_eq!(team("POST expired/deliver", "", 200)["queued"], 0);
    assert!(!team("GET status", "", 200).to_string().contains("messages-expired"));
    let left = test.call_as(FULL_TOKEN, "GET expired", "", 200);
    assert_eq!(left["topics"][0]["topic"], OTHER_TOPIC);
}

#[test]
fn a_team_sees_and_changes_only_its_topics() {
    let mut test = Test::with_team("team");
    test.start_peers();
    let other = test.create_holdings(OTHER_TOPIC, OTHER_WORD, 2, HOUR);
    let own = test.create_holdings(TOPIC, "own", 1, 2 * HOUR);
    test.await_holdings();
    check_every_reading_route_has_a_row(&test);
    check_reads(&test, &own, &other);
    check_changes(&test, &own, &other);
}

#[test]
fn a_peer_of_the_last_release_refuses_a_team_even_if_it_knows_the_token() {
    let mut test = Test::with_team("full");
    test.group.members[B].settings.binary = releases::last_binary();
    test.start_peers();
    let id = test.hold_in(B, OTHER_TOPIC, named(OTHER_WORD, "replace", HOUR), OTHER_WORD);
    for request in ["GET timers", "GET topics", "GET status"] {
        let reply = test.call_as(TEAM_TOKEN, request, "", 200);
        assert!(!reply.to_string().contains(OTHER_TOPIC), "{reply}");
        assert!(reply["problems"][0].is_string() || reply["unanswered"][0].is_string(), "{reply}");
    }
    let cancel = Request::api("DELETE", &format!("timers/{id}")).token(TEAM_TOKEN);
    assert_ne!(test.group.members[A].endpoint.send(cancel).status, 200);
    assert_eq!(test.call_as(FULL_TOKEN, "GET status", "", 200)["pending"], 1);
}
