//! A proxy of a release before 0.6.0 gets no request, and counts as a peer that does not respond.

use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use serde_json::json;
use test_support::command::Output;

use super::Test;
use crate::fault::FaultRelay;
use crate::http::{Request, Response};
use crate::journal::A;
use crate::journal::producer::By;
use crate::scenario::Setup;

const REMEDY: &str = "it runs release 0.5.0; upgrade it to 0.6.0 or later";
const PROCESS: &str = "42";

/// Identifies itself as release 0.5.0 does, and knows no message.
struct OldProxy {
    server: FaultRelay,
    other_paths: Receiver<String>,
}

impl OldProxy {
    fn start() -> Self {
        Self::with_brokers("")
    }

    /// `brokers` has the hashes of their addresses.
    fn with_brokers(brokers: &'static str) -> Self {
        let (server, (sender, other_paths)) = (FaultRelay::spawn_http(None), channel());
        server.set_hook(move |exchange| {
            let (status, body) = match exchange.request.path.as_str() {
                "/live" => (200, json!({"live": true, "wheelStuckMs": 0})),
                "/api/v1/stats" => (200, json!({"version": "0.5.0", "pending": 1, "config": {}})),
                path => {
                    drop(sender.send(path.to_owned()));
                    (404, json!({"status": 404, "title": "Not Found", "detail": "no message"}))
                }
            };
            let headers = [
                ("x-timer-proxy-process", PROCESS),
                ("x-timer-proxy-store", "1f"),
                ("x-timer-proxy-brokers", brokers),
            ];
            let headers = headers.map(|(name, value)| (name.into(), value.into())).into();
            exchange.respond(Response { status, headers, body: body.to_string() });
        });
        Self { server, other_paths }
    }

    fn assert_unused(&self) {
        assert_eq!(Vec::from_iter(self.other_paths.try_iter()), [""; 0]);
    }
}

impl Test {
    /// No cancel is confirmed, and every response names the peer and the remedy.
    fn assert_unconfirmed(&mut self, peer: &str) {
        let cause = format!("{peer}: {REMEDY}");
        let message = self.hold();
        let path = format!("timers/{}", self.producer.messages[message].id);
        let cancelled = self.group.api(A, "DELETE", &path, "").json();
        assert_eq!(cancelled["complete"], false, "{cancelled}");
        assert_eq!(cancelled["problems"], json!([cause]), "{cancelled}");
        for path in ["timers/7F01", "timers?topic=Orders&key=k", "timers?topic=Orders&name=n"] {
            let response = self.group.api(A, "DELETE", path, "");
            assert!(response.status == 503 && response.body.contains(&cause), "{response:?}");
        }
        self.await_status(A, REMEDY);
    }
}

#[test]
fn an_outdated_peer_is_needed_although_no_journal_shows_its_messages() {
    let (mut test, old) = (Test::new(Setup::default()), OldProxy::start());
    let address = old.server.address();
    test.group.flags(A).extend([format!("--peers={address}"), "--standby-for=b".to_owned()]);
    test.group.start_unsettled(A);
    test.group.await_owner(A, A);

    test.assert_unconfirmed(&address);

    assert!(test.group.check_report(A).contains(REMEDY), "{}", test.group.check_report(A));
    for (version, process) in [("2", PROCESS), ("1", "7")] {
        let request = Request::api("DELETE", "timers/7F01").header("x-timer-proxy-peer", version);
        let request = request.header("x-timer-proxy-process", process);
        let response = test.group.members[A].endpoint.send(request);
        assert!(response.status == 403 && response.body.contains("upgrade"), "{response:?}");
    }
    old.assert_unused();

    drop(old);
    let response = test.group.api(A, "DELETE", "timers/7F01", "");
    assert!(response.status == 503 && response.body.contains(&address), "{response:?}");
}

#[test]
fn an_outdated_proxy_of_another_cluster_is_no_peer() {
    let (mut test, old) = (Test::new(Setup::default()), OldProxy::with_brokers("0123456789abcdef"));
    let peers = format!("--peers={}", old.server.address());
    test.group.flags(A).extend([peers, "--standby-for=b".to_owned()]);
    test.group.start_unsettled(A);
    test.group.await_owner(A, A);
    test.await_status(A, "a proxy of another cluster");

    let message = test.hold();

    assert_eq!(test.producer.cancel(A, By::Id, message), "never");
    old.assert_unused();
}

#[test]
fn an_outdated_proxy_that_introduces_itself_counts_as_a_peer() {
    let (mut test, old) = (Test::new(Setup::default()), OldProxy::start());
    let own = test.group.members[A].endpoint.admin.clone();
    test.group.flags(A).push(format!("--peers={own}"));
    test.start_owner();
    let address = old.server.address();
    let path =
        format!("peers/introduction?store=1f&process={PROCESS}&admin={address}&host=127.0.0.1");
    test.group.members[A].endpoint.send(Request::api("POST", &path).local());

    test.assert_unconfirmed(&address);

    old.assert_unused();
}

#[test]
fn an_evacuation_needs_a_supported_release_on_both_sides() {
    let (mut test, old) = (Test::single(), OldProxy::start());
    let message = test.hold();
    let member = &test.group.members[A];

    let mut command = Command::new(&member.settings.binary);
    command.args(["evacuate", "--to", &old.server.address(), "--admin", &member.endpoint.admin]);
    let output = Output::of(&mut command);
    assert!(!output.succeeded() && output.text().contains(REMEDY), "{}", output.text());
    assert_eq!(test.state(A, message), "pending");
    old.assert_unused();

    // Such a source would not pass its cancel records on.
    let import = Request::api("POST", "import").local().header("x-timer-proxy-store", "1f");
    let response = member.endpoint.send(import);
    assert!(response.status == 403 && response.body.contains("upgrade"), "{response:?}");
}
