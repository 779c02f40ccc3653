//! Imports in a group: each message is held once, and a name keeps its latest message.

use std::{fs, thread};

use super::exchanges::Pair;
use super::sender::{named, unnamed};
use super::series::series;
use super::{NAME, Test};
use crate::child_guard::poll_until;
use crate::endpoint::Exported;
use crate::http::Request;
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Setup};
use crate::wire::Record;

impl Test {
    fn import_export(&self, at: Side, lines: &[Exported]) -> Vec<String> {
        self.group.members[at].endpoint.import(lines)
    }
}

/// The export line of each message, from a proxy of another cluster.
fn exported_elsewhere<const N: usize>(messages: &[Record; N]) -> [Exported; N] {
    let mut source = Test::new(Setup::default());
    // Each group numbers its stores from 1, so ids would otherwise be shared with the importers.
    source.group.stores = 50;
    source.start(A);
    messages.each_ref().map(|message| {
        source.accept(A, message);
        let export = source.group.members[A].endpoint.export(TOPIC);
        export.into_iter().find(|it| it.unique_key == message.key()).unwrap()
    })
}

pub(super) fn is_check(request: &Request) -> bool {
    request.path.starts_with("/api/v1/import/check")
}

#[test]
fn the_messages_that_a_peer_holds_are_known() {
    let mut test = Test::journal_pair();
    let messages = [unnamed(HOUR), named(NAME, "replace", HOUR)];
    for message in &messages {
        test.accept(A, message);
    }
    let export = test.group.members[A].endpoint.export(TOPIC);
    assert_eq!(test.import_export(B, &export), ["known"; 2]);
    assert_eq!(test.metric(B, "store_pending"), 0);
    test.finish(&messages.each_ref());
}

#[test]
fn two_imports_at_once_hold_each_message_once() {
    let messages = [unnamed(HOUR), named(NAME, "replace", HOUR)];
    let lines = exported_elsewhere(&messages);
    let Pair { test, links, .. } = Pair::start();
    let mut results = thread::scope(|scope| {
        let mut checks = links.each_ref().map(|link| link.hold_requests(is_check));
        let imports = [A, B].map(|at| {
            let (endpoint, lines) = (test.group.members[at].endpoint.clone(), &lines);
            scope.spawn(move || endpoint.import(lines))
        });
        // Neither proxy has stored anything when the other asks.
        for held in &mut checks {
            held.await_request();
        }
        drop(checks);
        Vec::from(imports.map(|it| it.join().unwrap()))
    });
    // Both may be undecided.
    results.push(test.import_export(A, &lines));
    for line in 0..lines.len() {
        assert_eq!(results.iter().filter(|it| it[line] == "held").count(), 1, "{results:?}");
    }
    test.finish(&messages.each_ref());
}

#[test]
fn a_name_keeps_its_latest_message_in_any_order_of_exports() {
    let messages = ["a", "a", "b", "b", "c", "c"].map(|name| named(name, "replace", HOUR));
    let [old_a, new_a, old_b, new_b, old_c, new_c] = exported_elsewhere(&messages);
    let test = Test::journal_pair();
    assert_eq!(test.import_export(A, &[old_a, new_b]), ["held"; 2]);
    assert_eq!(test.import_export(B, &[new_a, old_b]), ["held", "known"]);
    assert_eq!(test.import_export(B, &[old_c, new_c]), ["known", "held"]);
    assert_eq!(test.state(A, &messages[0]), "replaced");
    test.finish(&[&messages[1], &messages[3], &messages[5]]);
}

#[test]
fn a_line_that_replaces_a_series_says_so() {
    let mut test = Test::single(&[]);
    test.accept(A, &series(NAME, "1h"));
    let messages = [named(NAME, "replace", HOUR)];
    let [exported] = exported_elsewhere(&messages);
    let file = test.group.members[A].settings.dir.join("export");
    fs::write(&file, exported.line + "\n{\"messages\":1,\"complete\":true}\n").unwrap();
    let output = test.expect_exit(A, &["import", file.to_str().unwrap()], 0);
    assert!(output.contains("line 1: it has replaced a series"), "{output}");
    test.finish(&[&messages[0]]);
}

#[test]
fn a_repeated_import_finishes_its_replace() {
    let messages = [(); 2].map(|()| named(NAME, "replace", HOUR));
    let [older, newer] = exported_elsewhere(&messages).map(|line| [line]);
    // Proxies that are not peers yet leave what an interrupted import does.
    let mut test = Test::new(Setup::default());
    for (at, line) in [(A, &older), (B, &newer)] {
        test.start(at);
        assert_eq!(test.import_export(at, line), ["held"]);
        test.group.stop(at);
    }
    test.start_peers();
    let is_replaced = || {
        assert_ne!(test.import_export(B, &newer), ["held"]);
        (test.metric(A, "store_pending") == 0).then_some(())
    };
    poll_until(TIMEOUT, || "the replace".into(), is_replaced);
    test.finish(&[&messages[1]]);
}
