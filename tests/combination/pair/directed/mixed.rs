//! A rolling upgrade: A is this build, and B is release 89519ed, which has no durable handoff and
//! gives imported messages new ids.

use super::check_with;
use crate::cluster::from_env;
use crate::pair::step::{By, Evacuation, Fault};
use crate::pair::{A, B, Pair, Peers, other};
use crate::process::Settings;
use crate::scenario::{HOUR, Kind};

fn check_mixed(test: impl FnOnce(&mut Pair)) {
    let configure = |side, settings: &mut Settings| {
        if side == B {
            settings.binary = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_PEER");
        }
    };
    check_with(Peers::Both, configure, test);
}

#[test]
fn either_release_coordinates() {
    for at in [A, B] {
        check_mixed(|pair| {
            let ([local], [recalled, listed]) = (pair.hold(at), pair.hold(other(at)));
            pair.wait_for("merged responses", |pair| {
                pair.get(at, "status")["pending"] == 3
                    && pair.get(at, "topics")["topics"][0]["pending"] == 3
                    && pair.get(at, "timers")["messages"].as_array().map(Vec::len) == Some(3)
            });
            assert_eq!(pair.recall(at, recalled).unwrap().code, 0);
            assert_eq!(pair.cancel_list(at, &[(By::Id, local), (By::Key, listed)]), ["never"; 2]);
            for by in By::ALL {
                let [cancelled, moved] = pair.hold(other(at));
                assert_eq!(pair.state(at, by, cancelled), "pending");
                assert_eq!(pair.cancel(at, by, cancelled), "never");
                assert_eq!(pair.reschedule(at, by, moved, 2 * HOUR), "moved");
            }
            pair.pause(at);
            pair.wait_for("the pause", |pair| pair.topic(other(at))["paused"].is_object());
        });
    }
}

#[test]
fn either_release_evacuates_to_the_other() {
    for from in [A, B] {
        check_mixed(|pair| {
            let mut ids = pair.hold::<8>(from).into_iter();
            pair.send_one(from, Kind::Half, 72 * HOUR);
            pair.evacuate(from);
            for at in [A, B] {
                assert_eq!(pair.cancel(at, By::UniqueKey, ids.next().unwrap()), "never");
                assert_eq!(pair.cancel_list(at, &[(By::Key, ids.next().unwrap())]), ["never"]);
                assert_eq!(pair.recall(at, ids.next().unwrap()).unwrap().code, 0);
            }
            pair.evacuate(other(from));
            assert_eq!(pair.cancel(from, By::Key, ids.next().unwrap()), "never");
        });
    }
}

#[test]
fn a_handoff_to_the_older_release_resolves_after_a_kill() {
    for fault in [Fault::DropResponse, Fault::DropRequest] {
        check_mixed(|pair| {
            pair.hold::<2>(A);
            pair.interrupt_handoff(fault);
            pair.kill(A);
        });
    }
}

#[test]
fn the_older_release_does_not_drop_the_last_copy() {
    check_mixed(|pair| {
        let [id] = pair.hold(B);
        let file = pair.export(B);
        let response = |pair: &mut Pair| pair.api(A, "POST", "import", &file).body;
        pair.wait_for("a rejection", |pair| response(pair).contains("an earlier release"));
        let import = |pair: &mut Pair| pair.api(A, "POST", "import?ignorePeers=true", &file);
        pair.wait_for("the import", |pair| import(pair).status == 200);
        pair.evacuate(A);
        pair.evacuate_while(Evacuation::of(B), |_| {});
        pair.wait_for("an owner", |pair| pair.owns(A, id) || pair.owns(B, id));
    });
}

#[test]
fn an_import_after_an_evacuation_from_the_older_release_restores_no_cancelled_message() {
    check_mixed(|pair| {
        let [cancelled] = pair.hold(B);
        let file = pair.export(B);
        pair.hold::<1>(B);
        assert_eq!(pair.cancel(B, By::Id, cancelled), "never");
        pair.evacuate(B);
        let response = pair.api(A, "POST", "import?ignorePeers=true", &file);
        assert!(response.body.contains("may have been cancelled"), "{response:?}");
    });
}
