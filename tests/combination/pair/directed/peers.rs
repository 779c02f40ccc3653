//! Peers that are down, frozen, replaced or missing from `--peers`.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::check;
use crate::endpoint::Endpoint;
use crate::http::Request;
use crate::pair::interceptor::Mode;
use crate::pair::step::By;
use crate::pair::{A, B, GROUP, Pair, Peers, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{Kind, Message, Property, Send};
use crate::wire::response::BUSY;

const UNKNOWN_MESSAGE: &str = "timers?topic=Orders&key=unknown";

/// What A knows about B, or null.
fn peer(pair: &mut Pair) -> Value {
    let json = pair.get(A, "peers");
    let mut peers = json["peers"].as_array().into_iter().flatten();
    peers.find(|peer| peer["address"] == pair.address(B)).cloned().unwrap_or_default()
}

fn await_peer(pair: &mut Pair, pending: u64) {
    pair.wait_for("A to see B", |pair| {
        let peer = peer(pair);
        peer["reachable"] == true && peer["pending"] == pending && peer["store"].is_string()
    });
}

/// Restarts A as if B had dropped out of the DNS name in `--peers`.
fn unlist_peer(pair: &mut Pair) {
    pair.kill(A);
    let own = format!("--peers={}", pair.address(A));
    let flags = &mut pair.nodes[A].process.settings.flags;
    *flags.iter_mut().find(|flag| flag.starts_with("--peers")).unwrap() = own;
    pair.nodes[A].start();
}

fn await_not_found(pair: &mut Pair) {
    pair.wait_for("a 404", |pair| pair.api(A, "DELETE", UNKNOWN_MESSAGE, "").status == 404);
}

fn assert_unanswered(pair: &mut Pair) {
    let (status, address) = (pair.get(A, "status"), pair.address(B));
    assert!(status["unanswered"].to_string().contains(&address), "{status}");
    assert_eq!(pair.api(A, "DELETE", UNKNOWN_MESSAGE, "").status, 503);
}

#[test]
fn a_returning_peer_learns_of_a_pause_before_it_delivers() {
    check(Peers::Other, |pair| {
        let id = pair.send_one(B, Kind::Single, 1500);
        pair.kill(B);
        pair.pause(A);
        pair.expect_paused(B);
        pair.await_overdue(id);
        pair.connect(B);
        pair.await_overdue(id);
        pair.wait_for("B to show the pause", |pair| pair.topic(B)["paused"].is_object());
        pair.kill(B);
        pair.resume(A);
        pair.heal();
        pair.wait_for("B to resume", |pair| !pair.nodes[B].delivered().is_empty());
        assert!(pair.topic(A)["paused"].is_null());
    });
}

#[test]
fn overrides_spread_after_a_partition() {
    check(Peers::Other, |pair| {
        pair.nodes.iter().for_each(|node| node.interceptor.set_mode(Mode::DropAll));
        pair.pause(A);
        pair.cli(B, &["rate", TOPIC, "50"]);
        pair.heal();
        pair.wait_for("both overrides at both proxies", |pair| {
            let topics = [A, B].map(|side| pair.topic(side));
            topics.iter().all(|topic| topic["paused"].is_object() && topic["limit"] == 50)
        });
    });
}

#[test]
fn responses_name_a_frozen_peer() {
    /// Generous for these requests, but below the 35 s that a peer gets for bulk work.
    const CLIENT_TIMEOUT: Duration = Duration::from_secs(25);
    check(Peers::Other, |pair| {
        let [id] = pair.hold(A);
        // So that `a` knows `b` by the address in --peers.
        let request = Request::api("GET", "status").timeout(CLIENT_TIMEOUT);
        request.blocking_send(&pair.nodes[A].process.admin).unwrap();
        pair.nodes[B].process.signal(Signal::STOP);
        let by_key = pair.path(By::Key, id);
        let requests =
            [("GET", "status"), ("GET", "topics"), ("GET", "timers"), ("DELETE", &by_key)];
        for (method, path) in requests {
            let request = Request::api(method, path).timeout(CLIENT_TIMEOUT);
            let response = request.blocking_send(&pair.nodes[A].process.admin).unwrap();
            assert_eq!(response.json()["unanswered"], json!([pair.address(B)]), "{response:?}");
        }
        pair.record_cancel(id, "never");
        pair.nodes[B].process.signal(Signal::CONT);
    });
}

#[test]
fn recall_with_a_dead_peer_cancels_locally_and_names_the_peer() {
    check(Peers::Other, |pair| {
        let [id] = pair.hold(A);
        pair.kill(B);
        pair.wait_for("the response to name B", |pair| {
            let response = pair.recall(A, id).unwrap();
            assert_eq!(response.code, BUSY);
            response.remark.contains(&pair.address(B))
        });
        pair.wait_for("the local cancel", |pair| pair.state(A, By::Id, id) == "cancelled");
        pair.heal();
        assert_eq!(pair.recall(A, id).unwrap().code, 0);
    });
}

#[test]
fn an_unlisted_peer_is_remembered_until_it_is_removed() {
    check(Peers::Both, |pair| {
        let [id, _] = pair.hold(B);
        await_peer(pair, 2);
        pair.nodes[B].stop_gracefully();
        unlist_peer(pair);
        assert_eq!(pair.cancel(A, By::Id, id), "undecided");
        assert_unanswered(pair);
        assert_eq!(peer(pair)["reachable"], false);
        pair.heal();
        assert_eq!(pair.cancel(A, By::Id, id), "never");
        pair.kill(B);
        // The restarted peer has introduced itself, possibly before it was reached via its relay.
        let printed = pair.cli(A, &["peers"]).stdout;
        let address = printed.split(' ').next().unwrap();
        let addresses = [pair.address(B), Endpoint::of(&pair.nodes[B].process).admin];
        assert!(addresses.iter().any(|it| it == address), "{printed}");
        pair.run(A, &["peers", "--remove", address]);
        pair.kill(A);
        await_not_found(pair);
    });
}

#[test]
fn a_peer_that_leaves_empty_is_forgotten() {
    check(Peers::Both, |pair| {
        pair.hold::<1>(B);
        await_peer(pair, 1);
        unlist_peer(pair);
        pair.evacuate(B);
        pair.nodes[B].stop_gracefully();
        await_not_found(pair);
        assert_eq!(peer(pair), Value::Null);
    });
}

#[test]
fn a_cancel_is_decided_after_the_last_owner_has_left() {
    check(Peers::Both, |pair| {
        let [id] = pair.hold(A);
        pair.evacuate(A);
        await_peer(pair, 1);
        assert_eq!(pair.cancel(A, By::Id, id), "never");
        unlist_peer(pair);
        pair.nodes[B].stop_gracefully();
        let path = format!("timers?topic={TOPIC}&key={GROUP}");
        pair.wait_for("a final outcome", |pair| {
            let response = pair.api(A, "DELETE", &path, "").json();
            response["complete"] == true && response["messages"][0]["outcome"] == "maybe"
        });
    });
}

#[test]
fn a_peer_that_was_last_seen_empty_is_remembered_after_a_crash() {
    check(Peers::Both, |pair| {
        await_peer(pair, 0);
        pair.kill(A);
        pair.hold::<1>(B);
        pair.kill(B);
        unlist_peer(pair);
        assert_unanswered(pair);
    });
}

#[test]
fn another_store_at_a_peers_address_does_not_respond_for_it() {
    check(Peers::Other, |pair| {
        let [id] = pair.hold(B);
        await_peer(pair, 1);
        pair.nodes[B].replace_store();
        pair.ledger.entries[id].promise.allow_loss();
        assert_unanswered(pair);
        let path = format!("peers?address={}", pair.address(B));
        assert_eq!(pair.api(A, "DELETE", &path, "").status, 200);
        await_not_found(pair);
    });
}

#[test]
fn cancel_by_key_is_reported_as_partial_while_a_peer_is_down() {
    check(Peers::Other, |pair| {
        let ([local], [remote]) = (pair.hold(A), pair.hold(B));
        pair.kill(B);
        let output = pair.cli(A, &["cancel", GROUP, "--topic", TOPIC]);
        assert_eq!(output.code, Some(1), "{output:?}");
        assert!((output.stdout + &output.stderr).contains(&pair.address(B)));
        let path = format!("timers?topic={TOPIC}&key={GROUP}");
        assert_eq!(pair.api(A, "DELETE", &path, "").json()["complete"], false);
        pair.heal();
        pair.wait_for("a complete cancel", |pair| {
            pair.api(A, "DELETE", &path, "").json()["complete"] == true
        });
        pair.record_cancel(local, "never");
        pair.record_cancel(remote, "never");
    });
}

#[test]
fn an_export_covers_the_peers_or_is_incomplete() {
    check(Peers::Other, |pair| {
        pair.hold::<1>(A);
        pair.hold::<1>(B);
        let expect = |pair: &mut Pair, command: &[&str], messages: usize, complete: bool| {
            let output = pair.cli(A, command);
            let trailer = format!(r#"{{"messages":{messages},"complete":{complete}}}"#);
            assert_eq!(output.stdout.lines().nth(messages), Some(&*trailer), "{output:?}");
            assert_eq!(output.code, Some(i32::from(!complete)), "{output:?}");
            output.stderr
        };
        expect(pair, &["export"], 2, true);
        pair.kill(B);
        assert!(expect(pair, &["export"], 1, false).contains("no response from"));
        let notes = expect(pair, &["export", "--local"], 1, true);
        assert!(notes.contains("only this proxy's messages"), "{notes}");
        pair.heal();
    });
}

#[test]
fn an_export_of_the_group_ends_if_messages_move_to_a_finished_part() {
    check(Peers::Other, |pair| {
        pair.hold::<2>(A);
        let first = pair.api(B, "GET", "export/group?limit=1", "");
        assert_eq!(first.body.lines().count(), 1, "{first:?}");
        let path = format!("export/group?after={}", first.header("x-timer-proxy-next").unwrap());
        assert_eq!(pair.api(B, "GET", &path, "").body.lines().count(), 1);
        pair.evacuate(A);
        let rest = pair.api(B, "GET", &path, "");
        assert_eq!(rest.status, 410, "{rest:?}");
    });
}

#[test]
fn a_cancel_by_id_is_undecided_while_a_peer_may_hold_a_copy() {
    check(Peers::Other, |pair| {
        let [id] = pair.hold(A);
        let file = pair.export(A);
        pair.kill(A);
        let import = |pair: &mut Pair| pair.api(B, "POST", "import?ignorePeers=true", &file);
        pair.wait_for("the import", |pair| import(pair).body.starts_with("held"));
        pair.heal();
        pair.kill(B);
        assert_eq!(pair.cancel_list(A, &[(By::Id, id)]), ["undecided"]);
        pair.heal();
        assert_eq!(pair.cancel(A, By::Id, id), "never");
    });
}

#[test]
fn a_check_back_after_an_overdue_commit_cannot_be_cancelled_for_certain() {
    check(Peers::Other, |pair| {
        pair.pause(A);
        let overdue = Message::Delayed(Property::StartDeliverTime, 1);
        let id = pair.send(A, &Send::new(Kind::Half, &[overdue]));
        let (_, mut commit) = pair.receipts[id].commit.clone().unwrap();
        commit.ext.insert("fromTransactionCheck".into(), "true".into());
        pair.call(A, commit);
        assert_eq!(pair.cancel(A, By::UniqueKey, id), "maybe");
    });
}

#[test]
fn an_import_restores_nothing_that_a_peer_holds_or_has_cancelled() {
    check(Peers::Other, |pair| {
        let [cancelled, _] = pair.hold(A);
        let file = pair.export(A);
        assert_eq!(pair.cancel(A, By::Id, cancelled), "never");
        let import = |pair: &mut Pair, query| pair.api(B, "POST", &format!("import{query}"), &file);
        for query in ["", "?again=true"] {
            pair.wait_for("the import", |pair| import(pair, "").status == 200);
            let response = import(pair, query);
            let mut lines: Vec<_> = response.body.lines().collect();
            assert!(lines.iter().all(|it| it.starts_with("known")), "{response:?}");
            // Only the line of the pending message has its id.
            lines.retain(|it| it.split(' ').count() == 3);
            assert_eq!(lines.len(), 1, "{response:?}");
        }
        pair.kill(A);
        let response = import(pair, "");
        assert!(response.status == 503 && response.body.contains("--ignore-peers"), "{response:?}");
    });
}

#[test]
fn corrupt_peers_or_overrides_prevent_a_start() {
    check(Peers::Other, |pair| {
        pair.kill(A);
        let process = &mut pair.nodes[A].process;
        for name in ["peers.json", "steering.json"] {
            let file = process.settings.data_dir.join(name);
            std::fs::write(&file, "{").unwrap();
            process.spawn();
            assert!(!process.exit_within(TIMEOUT).success());
            assert!(process.log().contains(name));
            std::fs::remove_file(&file).unwrap();
            // Only a file that has been saved has one.
            drop(std::fs::remove_file(file.with_added_extension("version")));
        }
    });
}

#[test]
fn a_returning_peer_does_not_deliver_until_it_has_saved_a_pause() {
    check(Peers::Other, |pair| {
        let id = pair.send_one(B, Kind::Single, 1500);
        pair.kill(B);
        pair.pause(A);
        pair.expect_paused(B);
        let obstacle = pair.nodes[B].process.settings.data_dir.join("steering.json.new");
        std::fs::create_dir(&obstacle).unwrap();
        pair.connect(B);
        pair.await_overdue(id);
        assert!(pair.topic(B)["paused"].is_null());
        std::fs::remove_dir(obstacle).unwrap();
        pair.wait_for("B to show the pause", |pair| pair.topic(B)["paused"].is_object());
    });
}

#[test]
fn a_proxy_does_not_execute_a_request_that_it_has_forwarded_itself() {
    check(Peers::Both, |pair| {
        const PROCESS: &str = "x-timer-proxy-process";
        let list = Request::api("GET", "timers").timeout(TIMEOUT);
        let listed = list.blocking_send(&pair.address(A)).unwrap();
        let process = listed.header(PROCESS).unwrap();
        let forwarded = list.header("x-timer-proxy-peer", "2").header(PROCESS, process);
        let own = forwarded.blocking_send(&pair.address(A)).unwrap();
        assert_eq!((own.status, own.header(PROCESS)), (204, Some(process)), "{own:?}");
    });
}
