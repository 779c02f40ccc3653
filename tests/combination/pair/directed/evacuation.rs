//! Cancels, ids and overrides across evacuation and import.

use super::{check, check_with};
use crate::pair::interceptor::Mode;
use crate::pair::step::{By, Evacuation, Fault};
use crate::pair::{A, B, Peers, Side, TOPIC};
use crate::process::Settings;
use crate::scenario::{HOUR, Kind};

#[test]
fn cancel_outcome_is_correct_after_the_source_dies_in_a_handoff() {
    for peers in [Peers::None, Peers::Other] {
        check(peers, |pair| {
            let [first, second, _] = pair.hold(A);
            let evacuation = Evacuation::of(A).with(Fault::DropResponse, Mode::DropImports);
            pair.evacuate_while(evacuation, |pair| pair.kill(A));
            assert!(matches!(&*pair.cancel(A, By::Id, first), "never" | "undecided"));
            pair.heal();
            pair.await_resolution();
            pair.cancel(A, By::Id, second);
        });
    }
}

#[test]
fn recall_at_the_source_cancels_or_fails() {
    check(Peers::None, |pair| {
        let [first, second, third] = pair.hold(A);
        pair.evacuate(A);
        pair.recall(A, first).unwrap();
        assert_eq!(pair.recall(B, second).unwrap().code, 0);
        pair.kill(A);
        pair.kill(B);
        assert_ne!(pair.recall(A, third).unwrap().code, 0);
    });
}

#[test]
fn the_producers_id_survives_evacuation_there_and_back() {
    check(Peers::Other, |pair| {
        let mut ids = pair.hold::<12>(A).into_iter();
        for from in [A, B, A] {
            pair.evacuate(from);
            for at in [A, B] {
                assert_eq!(pair.cancel(at, By::Id, ids.next().unwrap()), "never");
                assert_eq!(pair.reschedule(at, By::Id, ids.next().unwrap(), 2 * HOUR), "moved");
            }
        }
    });
}

#[test]
fn the_producers_id_survives_repeated_import() {
    check(Peers::None, |pair| {
        let [id, _] = pair.hold(A);
        let file = pair.export(A);
        pair.nodes[A].replace_store();
        for result in ["held ", "known "] {
            let response = pair.api(B, "POST", "import", &file);
            assert_eq!(response.body.matches(result).count(), 2, "{response:?}");
            pair.kill(B);
        }
        pair.heal();
        pair.wait_for("the message to be listed", |pair| pair.owns(B, id));
        assert_eq!(pair.cancel(B, By::Id, id), "never");
        pair.api(B, "POST", "import", &file);
    });
}

#[test]
fn bulk_cancel_during_an_evacuation_cancels_or_is_undecided() {
    for fault in [Fault::HoldRequest, Fault::HoldResponse] {
        check(Peers::Other, |pair| {
            let names = pair.hold::<6>(A).map(|id| (By::Key, id));
            pair.evacuate_while(Evacuation::of(A).with(fault, Mode::Open), |pair| {
                pair.cancel_list(A, &names[..2]);
                pair.cancel_list(B, &names[2..4]);
            });
            assert_eq!(pair.cancel_list(A, &names[..5]), ["never"; 5]);
        });
    }
}

#[test]
fn overrides_move_before_the_messages() {
    check(Peers::None, |pair| {
        pair.pause(A);
        let id = pair.send_one(A, Kind::Single, 300);
        pair.run(A, &["rate", TOPIC, "50"]);
        pair.run(A, &["redirect", "broker-gone", "broker-a"]);
        pair.evacuate_while(Evacuation::of(A).with(Fault::HoldResponse, Mode::Open), |pair| {
            pair.kill(A);
            pair.await_overdue(id);
        });
        assert_eq!(pair.nodes[B].delivered().len(), 0);
        pair.kill(B);
        assert!(pair.get(B, "brokers").to_string().contains("broker-gone"));
        pair.wait_for("the pause and the rate", |pair| {
            let topic = pair.topic(B);
            topic["paused"].is_object() && topic["limit"] == 50
        });
    });
}

#[test]
fn a_late_import_does_not_revive_messages_that_have_moved_on() {
    check(Peers::None, |pair| {
        let [cancelled, _] = pair.hold(A);
        pair.interrupt_handoff(Fault::DelayRequest);
        pair.heal();
        pair.await_resolution();
        pair.evacuate(A);
        assert_eq!(pair.cancel(B, By::UniqueKey, cancelled), "never");
        pair.evacuate(B);
        pair.kill(B);
        pair.deliver_delayed_imports();
    });
}

#[test]
fn a_repeated_commit_does_not_copy_an_evacuated_message() {
    check(Peers::None, |pair| {
        let id = pair.send_one(A, Kind::Half, HOUR);
        pair.evacuate(A);
        pair.repeat_commit(id);
        pair.kill(A);
        pair.repeat_commit(id);
    });
}

fn without_history(_: Side, settings: &mut Settings) {
    settings.flags.push("--history=0s".into());
}

#[test]
fn evacuation_needs_no_history() {
    check_with(Peers::Other, without_history, |pair| {
        let [first, second, third, _] = pair.hold(A);
        pair.evacuate(A);
        assert_eq!(pair.cancel(A, By::Id, first), "never");
        assert_eq!(pair.recall(A, second).unwrap().code, 0);
        pair.evacuate(B);
        assert_eq!(pair.cancel(B, By::Key, third), "never");
    });
}

#[test]
fn a_retried_handoff_needs_no_history() {
    check_with(Peers::None, without_history, |pair| {
        let [cancelled, delivered, _] = pair.hold(A);
        pair.interrupt_handoff(Fault::DropResponse);
        pair.cancel(B, By::UniqueKey, cancelled);
        pair.reschedule(B, By::UniqueKey, delivered, 100);
        pair.wait_for("the delivery", |pair| !pair.owns(B, delivered));
        pair.nodes[B].stop_gracefully();
        pair.kill(A);
    });
}
