//! Every command does what it says. `command_table/table.txt` has the cases, and explains them.
//!
//! A cell creates its target, runs its request between two snapshots of the true state, and compares
//! the difference with the table and with the output.

mod changes;
mod completeness;
mod fixture;
mod request;
mod snapshot;
mod stock_cluster;
mod table;
mod target;

use std::time::{Duration, Instant};

use self::changes::{Change, changes_between};
use self::fixture::Fixture;
use self::request::Reply;
use self::snapshot::Snapshot;
use self::table::{Cell, Row};
use self::target::Target;
use crate::child_guard::poll_until;
use crate::runner::TIMEOUT;

/// How long a cell waits for a delivery before it reports what it has seen.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn cancels_do_what_they_say() {
    run_section("cancels", Fixture::peers());
}

#[test]
fn reschedules_and_lookups_do_what_they_say() {
    run_section("reschedules and lookups", Fixture::peers());
}

#[test]
fn overrides_do_what_they_say() {
    run_section("overrides", Fixture::peers());
}

#[test]
fn sends_and_transfers_do_what_they_say() {
    run_section("sends and transfers", Fixture::peers());
}

#[test]
fn journal_and_peer_requests_do_what_they_say() {
    run_section("journals and peers", Fixture::journal_pair());
}

fn run_section(section: &str, mut fixture: Fixture) {
    let mut count = 0;
    let mut failures = 0;
    for row in table::rows().iter().filter(|row| row.section == section) {
        for cell in &row.cells {
            count += 1;
            // Printed at once, so that a panic in a later cell does not hide it.
            if let Err(report) = run_cell(&mut fixture, row, cell) {
                eprintln!("FAILED [{:?}] {}\n{report}\n", cell.column, row.text);
                failures += 1;
            }
        }
    }
    assert!(count > 0, "the table has no section {section:?}");
    assert!(failures == 0, "{failures} of {count} cells have failed; they are listed above");
}

fn run_cell(fixture: &mut Fixture, row: &Row, cell: &Cell) -> Result<(), String> {
    let mut target = fixture.create_target(cell.column);
    for request in &row.preparations {
        fixture.request(row.at, request::FULL_TOKEN, request, &mut target);
    }
    let before = fixture.snapshot();
    let mut reply = Reply::default();
    for request in &row.requests {
        let next = fixture.request(row.at, request::token_of(cell.column), request, &mut target);
        reply.code = next.code;
        reply.output += &next.output;
    }
    let (after, changes) = observe(fixture, &before, &target, cell);
    fixture.clean_up(&after);

    let faults = faults_of(cell, &target, &reply, &changes);
    if faults.is_empty() {
        return Ok(());
    }
    let details = Vec::from_iter(changes.iter().map(|it| format!("{}: {}", it.word, it.details)));
    Err(format!(
        "  faults: {faults:#?}\n  changes: {details:#?}\n  code {}, output:\n{}",
        reply.code, reply.output
    ))
}

/// Only a delivery may happen after the response.
fn observe(
    fixture: &Fixture,
    before: &Snapshot,
    target: &Target,
    cell: &Cell,
) -> (Snapshot, Vec<Change>) {
    let deadline = Instant::now() + DELIVERY_TIMEOUT;
    let attempt = || {
        let after = fixture.snapshot();
        let changes = changes_between(before, &after, target);
        let is_awaited = cell.changes.contains(&"SENT") && words_of(&changes) != cell.changes;
        if is_awaited && Instant::now() < deadline { None } else { Some((after, changes)) }
    };
    poll_until(TIMEOUT, || "a snapshot".into(), attempt)
}

fn words_of(changes: &[Change]) -> Vec<&'static str> {
    let mut words = Vec::from_iter(changes.iter().map(|it| it.word));
    words.sort_unstable();
    words
}

fn faults_of(cell: &Cell, target: &Target, reply: &Reply, changes: &[Change]) -> Vec<String> {
    let mut faults = Vec::new();
    if reply.code != cell.code {
        faults.push(format!("the code should be {}", cell.code));
    }
    if words_of(changes) != cell.changes {
        faults.push(format!("the changes should be {:?}", cell.changes));
    }
    if !matches!(reply.code, 0 | 200) && !changes.is_empty() {
        faults.push("the request has failed, but has changed something".to_owned());
    }
    let of_changes = changes.iter().flat_map(|it| it.statements.clone());
    let of_cell = cell.statements.iter().map(|word| table::wordings_of(word, target));
    for wordings in of_changes.chain(of_cell) {
        if !wordings.iter().any(|it| reply.output.contains(it.as_str())) {
            faults.push(format!("the output should have one of {wordings:?}"));
        }
    }
    if reply.output.contains("warning") && !cell.statements.contains(&"warns") {
        faults.push("the output should have no warning".to_owned());
    }
    faults
}
