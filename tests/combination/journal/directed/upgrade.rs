//! A pair of the last release is upgraded under load, one proxy at a time. The ledger judges the
//! deliveries, and no request may fail or stay unconfirmed.

mod load;

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::Command;

use test_support::command::Output;

use self::load::{Load, NAMED_PREFIX, Outcome, Step};
use super::Test;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::names::audit::audit;
use crate::journal::names::sender::{NamedSender, named, unnamed};
use crate::journal::names::series::series;
use crate::journal::{A, B, Group, Side, TOPIC};
use crate::ledger::audit::DUE_TIMESTAMP;
use crate::model::Model;
use crate::releases;
use crate::report::{Report, Violation};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Setup};
use crate::wire::Record;
use crate::wire::response::{NOT_CANCELLED, OK};

const PERIOD_MS: i64 = 1_000;
const SERIES_PREFIX: &str = "series-";
/// How long a delivery may wait in the broker on a busy machine.
const TRANSIT_MS: i64 = 1_000;
const REQUIRED_COVERAGE: [&str; 8] = [
    "delivered: Single",
    "delivered: Batch",
    "delivered: Half",
    "reschedule: moved",
    "withheld: Cancelled",
    "names: delivered",
    "names: replaced",
    "names: cancelled",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    /// The last release has only `--peers`. The same flags give this build a journal.
    Disks,
    DisksAndJournals,
    /// Each proxy starts on an empty disk.
    Journals,
}

struct Upgrade<'a> {
    storage: Storage,
    group: &'a mut Group,
    broker: &'a Model,
    load: &'a Load,
    /// The names of the running series.
    series: Vec<String>,
    /// From each stop until that proxy was ready again.
    downtimes: Vec<Range<i64>>,
    /// From the signal to the exit of each proxy of the last release.
    old_stops: Vec<Range<i64>>,
}

impl Upgrade<'_> {
    /// Stops a proxy, and starts this build in its place.
    fn restart(&mut self, side: Side) {
        self.load.stop_using(side);
        let start_ms = now_ms();
        self.group.stop(side);
        if self.group.members[side].settings.binary == releases::last_binary() {
            self.old_stops.push(start_ms..now_ms());
        }
        if self.storage != Storage::Disks {
            self.group.await_owner(1 - side, side);
            self.await_occurrences();
        }
        self.load.await_traffic();

        if self.storage == Storage::Journals {
            std::fs::remove_dir_all(self.group.data_dir(side)).unwrap();
        }
        self.group.members[side].settings.binary = crate::command::binary_under_test(crate::BINARY);
        self.group.start_unsettled(side);
        let endpoint = &self.group.members[side].endpoint;
        poll_until(
            TIMEOUT,
            || "/ready".into(),
            || endpoint.readiness().filter(|it| it.status == 200),
        );
        self.downtimes.push(start_ms..now_ms());
        self.load.start_using(side);
        self.group.await_recovery();
        self.use_both();
    }

    /// Registers a series at each proxy, and waits until each has served every kind of request.
    fn use_both(&mut self) {
        for side in [A, B] {
            let name = format!("{SERIES_PREFIX}{}", self.series.len());
            let mut registration = series(&name, &format!("{PERIOD_MS}ms"));
            // The producer's messages have the same ones.
            registration.properties.remove("KEYS");
            registration.set("UNIQ_KEY", &name);
            let response = NamedSender::new(self.group).send(side, Kind::Single, &[registration]);
            assert_eq!(response.code, OK, "{response:?}");
            self.series.push(name);
        }
        self.load.await_traffic();
        self.await_occurrences();
    }

    /// Waits for an occurrence of each series that is not due yet.
    fn await_occurrences(&self) {
        let start_ms = now_ms();
        for name in &self.series {
            let has_continued = || {
                let due_times = due_times(&self.broker.read_topic(TOPIC), name);
                due_times.into_iter().find(|due_ms| *due_ms > start_ms)
            };
            poll_until(TIMEOUT, || format!("an occurrence of {name}"), has_continued);
        }
    }

    /// Runs this build's `find` and `export` at each proxy of a mixed pair.
    fn check_commands(&self, new: Side) {
        let old = 1 - new;
        let keys = ["held-at-a", "held-at-b"];
        let ids = [A, B].map(|side| {
            let mut message = unnamed(HOUR);
            message.properties.remove("KEYS");
            message.set("UNIQ_KEY", keys[side]);
            let response = NamedSender::new(self.group).send(side, Kind::Single, &[message]);
            assert_eq!(response.code, OK, "{response:?}");
            response.get("msgId").to_owned()
        });
        let run = |at: Side, arguments: &[&str]| {
            let mut command = Command::new(&self.group.members[new].settings.binary);
            command.args(arguments).args(["--admin", &self.group.members[at].endpoint.admin]);
            Output::of(&mut command)
        };
        for at in [old, new] {
            let found = run(at, &["find", keys[1 - at], "--topic", TOPIC]);
            assert!(found.succeeded() && found.stdout.contains("pending"), "{found:?}");
        }

        let whole = run(new, &["export"]);
        assert!(whole.succeeded(), "{}", whole.stderr);
        assert!(keys.iter().all(|key| whole.stdout.contains(key)), "{}", whole.stderr);
        // Release 0.6.0 exports only its own messages.
        let part = run(old, &["export"]);
        assert_eq!(part.code, Some(1), "{}", part.stderr);
        assert!(part.stderr.contains("upgrade it, or add --local"), "{}", part.stderr);
        assert!(part.stdout.contains(keys[old]), "{}", part.stderr);
        assert!(part.stdout.trim_end().ends_with(r#""complete":false}"#), "{}", part.stderr);

        // The ledger does not know them.
        for id in ids {
            let response = self.group.api(new, "DELETE", &format!("timers/{id}"), "");
            assert_eq!(response.status, 200, "{response:?}");
        }
    }

    fn cancel_series(&self) {
        let mut sender = NamedSender::new(self.group);
        for name in &self.series {
            let response = sender.send(A, Kind::Single, &[named(name, "cancel", 0)]);
            // The second code says that an occurrence was on its way.
            assert!([OK, NOT_CANCELLED].contains(&response.code), "{response:?}");
        }
    }
}

/// Those of the delivered occurrences of a series.
fn due_times(arrivals: &[Record], name: &str) -> Vec<i64> {
    let occurrences = arrivals.iter().filter(|it| it.get("TAGS") == name);
    occurrences.map(|it| it.number(DUE_TIMESTAMP).unwrap()).collect()
}

/// Each series keeps its schedule, and nothing with a name arrives twice.
fn check_names_and_series(arrivals: &[Record], series: &[String], report: &mut Report) {
    for name in series {
        let due_times = due_times(arrivals, name);
        if due_times.iter().any(|due_ms| (due_ms - due_times[0]) % PERIOD_MS != 0) {
            report.add(Violation::WrongDueTime, format!("{name}: {due_times:?}"));
        }
    }
    let mut keys = BTreeSet::new();
    for arrival in arrivals {
        let is_occurrence = arrival.get("TAGS").starts_with(SERIES_PREFIX);
        if is_occurrence && arrival.number(DUE_TIMESTAMP) > Some(arrival.stored_ms) {
            report.add(Violation::Early, arrival.key());
        }
        if (is_occurrence || arrival.key().starts_with(NAMED_PREFIX)) && !keys.insert(arrival.key())
        {
            report.add(Violation::Duplicate, arrival.key());
        }
    }
}

fn start_last_release(storage: Storage) -> Test {
    let mut test = Test::new(Setup::default());
    test.group.configure_pair();
    for member in &mut test.group.members {
        member.settings.binary = releases::last_binary();
        if storage == Storage::Disks {
            member.settings.flags.retain(|flag| flag.starts_with("--peers"));
            member.settings.has_default_journal = true;
            member.settings.host_name = Some("shop1");
        }
    }
    test.group.start_both();
    test
}

fn upgrade(storage: Storage, [first, second]: [Side; 2]) {
    let mut test = start_last_release(storage);
    let load = Load::start(&test.group);
    let (group, broker) = (&mut test.group, &test.broker);
    let (series, downtimes, old_stops) = Default::default();
    let mut upgrade = Upgrade { storage, group, broker, load: &load, series, downtimes, old_stops };
    upgrade.use_both();
    upgrade.restart(first);
    upgrade.check_commands(first);
    // The last release takes over from this build, and then this build from it.
    upgrade.restart(first);
    upgrade.restart(second);
    upgrade.cancel_series();
    let Upgrade { series, downtimes, old_stops, .. } = upgrade;
    for side in [A, B] {
        let queues = test.group.own_queues(side);
        assert!(queues.iter().any(|it| it["role"] == "owner"), "{queues:?}");
    }

    let Outcome { producer, operations, failures } = load.stop();
    let mut report = test.group.audit(producer, || test.broker.read_topic(TOPIC));
    let mut arrivals = test.broker.read_topic(TOPIC);
    check_names_and_series(&arrivals, &series, &mut report);
    arrivals.retain(|it| it.key().starts_with(NAMED_PREFIX));
    report.merge(audit(&operations, &arrivals, "", TRANSIT_MS));
    // Without standbys, nobody can change the messages of a proxy that is down. With them, release
    // 0.6.0 fails its peer's lookups of due messages between its last delivery and its release.
    let outages = if storage == Storage::Disks { &downtimes } else { &old_stops };
    for failure in failures {
        let overlaps = |it: &Range<i64>| failure.ms.start <= it.end && it.start <= failure.ms.end;
        let needs_peer = !matches!(failure.step, Step::Send(_));
        if !(needs_peer && outages.iter().any(overlaps)) {
            report.add(Violation::WrongResponse, format!("{failure:?}"));
        }
    }
    assert!(report.violations.is_empty(), "{:#?}\ndown: {downtimes:?}", report.violations);
    for event in REQUIRED_COVERAGE {
        assert!(report.coverage.contains_key(event), "no {event}: {:#?}", report.coverage);
    }
}

#[test]
fn a_pair_with_journals_is_upgraded_on_its_disks() {
    upgrade(Storage::DisksAndJournals, [A, B]);
}

#[test]
fn a_pair_with_journals_is_upgraded_on_empty_disks() {
    upgrade(Storage::Journals, [B, A]);
}

#[test]
fn a_pair_without_journals_is_upgraded() {
    upgrade(Storage::Disks, [A, B]);
}
