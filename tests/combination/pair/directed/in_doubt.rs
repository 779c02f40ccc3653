//! Handoffs whose result the source does not know.

use super::check;
use crate::http::Request;
use crate::pair::interceptor::Mode;
use crate::pair::step::{By, Evacuation, Fault};
use crate::pair::{A, B, Pair, Peers};
use crate::scenario::{HOUR, Kind, Message, MessageId, Property, Send};

/// Leaves a message in doubt at A that is due or about to be.
fn due_and_in_doubt(pair: &mut Pair, fault: Fault) -> MessageId {
    pair.pause(A);
    let id = pair.send_one(A, Kind::Single, 300);
    pair.interrupt_handoff(fault);
    pair.resume(A);
    pair.resume(B);
    id
}

fn assert_withheld(pair: &mut Pair, id: MessageId) {
    pair.await_overdue(id);
    assert_eq!(pair.nodes[A].delivered().len(), 0);
    assert_eq!(pair.state(A, By::Id, id), "in-doubt");
}

#[test]
fn doubt_is_visible_until_it_resolves() {
    check(Peers::None, |pair| {
        let [id, _] = pair.hold(A);
        pair.interrupt_handoff(Fault::DropResponse);
        let (handoff, target) = (pair.get(A, "handoff"), pair.address(B));
        assert!(handoff["to"] == target && handoff["why"].is_string(), "{handoff}");
        assert!(pair.cli(A, &["handoff"]).stdout.contains(&target));
        for by in By::ALL {
            assert_eq!(pair.state(A, by, id), "in-doubt");
            assert_eq!(pair.cancel(A, by, id), "undecided");
        }
        assert_ne!(pair.recall(A, id).unwrap().code, 0);
        for count in [2, 0] {
            let metric = format!("\nrocketmq_timer_proxy_handoff_in_doubt {count}\n");
            pair.wait_for(&metric, |pair| {
                pair.nodes[A].process.admin_get("/metrics").contains(&metric)
            });
            assert_eq!(pair.get(A, "handoff")["inDoubt"], count);
            assert_eq!(pair.get(A, "status")["inDoubt"].as_u64().unwrap_or(0), count);
            pair.heal();
            pair.await_resolution();
        }
    });
}

#[test]
fn doubt_survives_a_graceful_restart_and_a_kill() {
    for fault in [Fault::DropRequest, Fault::DropResponse] {
        check(Peers::None, |pair| {
            pair.hold::<1>(A);
            let id = due_and_in_doubt(pair, fault);
            pair.nodes[A].stop_gracefully();
            pair.connect(A);
            assert_withheld(pair, id);
            pair.kill(A);
            pair.connect(A);
            assert_withheld(pair, id);
        });
    }
}

#[test]
fn an_operator_can_name_the_owner() {
    let cases = [("source", A, Fault::DropRequest), ("target", B, Fault::DropResponse)];
    for (owner, side, fault) in cases {
        check(Peers::None, |pair| {
            let [id] = pair.hold(A);
            pair.interrupt_handoff(fault);
            for path in ["handoff/resolve", "handoff/resolve?owner=both"] {
                assert_eq!(pair.api(A, "POST", path, "").status, 400);
            }
            assert_eq!(pair.get(A, "handoff")["inDoubt"], 1);
            pair.run(A, &["handoff", "--owner", owner]);
            pair.kill(A);
            assert_eq!(pair.get(A, "handoff")["inDoubt"], 0);
            pair.heal();
            pair.wait_for("the owner to list the message", |pair| pair.owns(side, id));
        });
    }
}

#[test]
fn a_target_with_another_store_does_not_resolve_the_doubt() {
    check(Peers::None, |pair| {
        let id = due_and_in_doubt(pair, Fault::DropRequest);
        pair.nodes[B].replace_store();
        pair.heal();
        assert_ne!(pair.evacuate_while(Evacuation::of(A), |_| {}), 200);
        // Spans at least one automatic retry.
        pair.await_overdue(id);
        assert_withheld(pair, id);
        assert!(!pair.owns(B, id) && pair.nodes[B].delivered().is_empty());
        assert_eq!(pair.api(A, "POST", "handoff/resolve?owner=source", "").status, 200);
        pair.wait_for("the source to deliver", |pair| !pair.nodes[A].delivered().is_empty());
    });
}

#[test]
fn an_unreachable_target_causes_no_doubt() {
    check(Peers::None, |pair| {
        let [id] = pair.hold(A);
        pair.nodes[B].interceptor.set_mode(Mode::DropAll);
        assert_eq!(pair.evacuate_while(Evacuation::of(A), |_| {}), 502);
        assert_eq!(pair.get(A, "handoff")["inDoubt"], 0);
        assert!(pair.owns(A, id));
    });
}

#[test]
fn evacuating_back_to_a_source_in_doubt_loses_nothing() {
    check(Peers::None, |pair| {
        pair.hold::<2>(A);
        pair.interrupt_handoff(Fault::DropResponse);
        pair.evacuate_while(Evacuation::of(B), |_| {});
        pair.heal();
        pair.await_resolution();
        pair.evacuate(A);
    });
}

#[test]
fn an_evacuation_ends_although_the_target_rejects_every_page() {
    check(Peers::None, |pair| {
        let same_due_time = [Message::Delayed(Property::StartDeliverTime, HOUR); 5];
        pair.send(A, &Send::new(Kind::Batch, &same_due_time));
        pair.interrupt_handoff(Fault::DropResponse);
        pair.evacuate_while(Evacuation { page_size: 2, ..Evacuation::of(B) }, |_| {});
    });
}

#[test]
fn a_retry_keeps_its_outcome_although_its_line_has_become_invalid() {
    check(Peers::None, |pair| {
        let [id] = pair.hold(A);
        let line = pair.export(A);
        pair.evacuate(A);
        let import = |pair: &Pair, sequence: u32, body: &str| {
            let request = Request::api("POST", "import")
                .header("x-timer-proxy-store", "abc")
                .header("x-timer-proxy-cancels", "1")
                .header("x-timer-proxy-handoff", &sequence.to_string())
                .body(body);
            pair.nodes[B].relay.forward(&request).unwrap().body
        };
        let invalid = line.replace("\"fields\"", "\"unknown\"");
        pair.wait_for("a result", |pair| import(pair, 1, &line).starts_with("known"));
        assert_eq!(import(pair, 1, &invalid), import(pair, 1, &line));
        assert!(import(pair, 2, &invalid).starts_with("refused"));
        assert!(import(pair, 2, &line).starts_with("refused"));
        assert!(pair.owns(B, id));
    });
}

#[test]
fn operator_cannot_assign_rejected_messages_to_the_target() {
    check(Peers::None, |pair| {
        let [id] = pair.hold(A);
        pair.interrupt_handoff(Fault::DropResponse);
        // A rejects the message, which is in doubt there, and B cannot record that.
        let file = pair.nodes[B].process.settings.data_dir.join("handoffs/outgoing.json");
        pair.evacuate_while(Evacuation::of(B).with(Fault::HoldResponse, Mode::DropAll), |_| {
            std::fs::remove_file(&file).unwrap();
            std::fs::create_dir(&file).unwrap();
        });
        assert_ne!(pair.api(B, "POST", "handoff/resolve?owner=target", "").status, 200);
        std::fs::remove_dir(&file).unwrap();
        pair.wait_for("B to keep the message", |pair| pair.owns(B, id));
    });
}
