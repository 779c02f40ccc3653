//! A rolling upgrade: A is this build, and B is the last release.

use serde_json::Value;

use super::check_with;
use crate::pair::step::{By, Fault};
use crate::pair::{A, B, Pair, Peers, TOPIC, other};
use crate::process::Settings;
use crate::releases;
use crate::scenario::{HOUR, Kind};

fn check_mixed(test: impl FnOnce(&mut Pair)) {
    let configure = |side, settings: &mut Settings| {
        if side == B {
            settings.binary = releases::last_binary();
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
fn a_change_that_a_peer_cannot_make_changes_nothing() {
    check_mixed(|pair| {
        pair.hold::<1>(A);
        pair.hold::<1>(B);
        for (command, option) in [
            ("cancel --all", "--no-backup"),
            ("cancel --to 1d", "--no-backup"),
            ("reschedule --all", "--by=1h"),
        ] {
            let mut run = |rest: &str| {
                let line = format!("{command} --topic {TOPIC} {rest}");
                pair.cli(A, &Vec::from_iter(line.split(' ')))
            };
            let preview = run(option).text();
            for text in ["unknown field", "upgrade that proxy"] {
                assert!(preview.contains(text), "{command}: {preview}");
            }
            assert!(!preview.contains("--confirm"), "{command}: {preview}");
            if command.starts_with("cancel") {
                let plain: Value = serde_json::from_str(&run("--json").stdout).unwrap();
                let token = plain["confirm"].as_str().unwrap();
                assert!(!run(&format!("{option} --confirm {token}")).succeeded());
            }
            assert_eq!(pair.get(A, "timers")["messages"].as_array().map(Vec::len), Some(2));
        }
    });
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
