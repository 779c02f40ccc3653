//! Measures many series on a pair with journals, in front of a stock broker without replicas.

use std::collections::HashSet;
use std::fs;
use std::ops::Range;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::{await_condition, due_of, series};
use crate::backend::Backend;
use crate::child_guard::now_ms;
use crate::clock::MINUTE;
use crate::cluster::Cluster;
use crate::journal::names::sender::NamedSender;
use crate::journal::{A, B, DEFAULT_LEASE, Group, Side, TOPIC};
use crate::scenario::Kind;
use crate::wire::Record;
use crate::wire::response::OK;

const SENDERS: usize = 128;
const MINUTES: usize = 2;
/// The time for the last occurrences to arrive.
const GRACE: Duration = Duration::from_secs(10);
const MICROS_PER_TICK: i64 = 10_000;

fn register(group: &Group, count: usize) {
    scope(|scope| {
        for first in 0..SENDERS {
            let mut sender = NamedSender::new(group);
            scope.spawn(move || {
                for number in (first..count).step_by(SENDERS) {
                    let body = Vec::from_iter((0..100).map(|_| rand::random::<u8>())).into();
                    let mut message = Record { body, ..series(&format!("job-{number}"), "1m") };
                    for property in ["KEYS", "TAGS", "note"] {
                        message.properties.remove(property);
                    }
                    let messages = [message];
                    await_condition("a registration", || {
                        sender.send(first % 2, Kind::Single, &messages).code == OK
                    });
                }
            });
        }
    });
}

fn read_proc(group: &Group, at: Side, file: &str) -> String {
    fs::read_to_string(format!("/proc/{}/{file}", group.process(at).pid())).unwrap()
}

/// The CPU time in microseconds, and the number of occurrences.
fn usage(group: &Group, at: Side) -> (i64, i64) {
    let stat = read_proc(group, at, "stat");
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    let ticks: i64 = fields.skip(11).take(2).map(|it| it.parse::<i64>().unwrap()).sum();
    (ticks * MICROS_PER_TICK, group.process(at).find_metric("series_delivered_total").unwrap())
}

/// Returns the number of distinct occurrences that were due in `window`.
fn report_deliveries(records: &[Record], window: &Range<i64>) -> usize {
    let due = Vec::from_iter(records.iter().filter(|it| window.contains(&due_of(it))));
    let mut lateness = Vec::from_iter(due.iter().map(|it| it.stored_ms - due_of(it)));
    lateness.sort_unstable();
    for (label, per_mille) in [("p50", 500), ("p99", 990), ("p99.9", 999), ("max", 1_000)] {
        eprintln!("lateness {label}: {} ms", lateness[(lateness.len() - 1) * per_mille / 1_000]);
    }
    // The journals' entries lie between the occurrences.
    let stored = records.iter().filter(|it| window.contains(&it.stored_ms));
    let offsets = Vec::from_iter(stored.map(|it| it.log_offset));
    let bytes = offsets.iter().max().unwrap() - offsets.iter().min().unwrap();
    eprintln!("commit log: {} bytes per occurrence", bytes / offsets.len() as i64);
    let keys: HashSet<_> = due.iter().map(|it| it.key()).collect();
    eprintln!("{} occurrences and {} duplicates", keys.len(), due.len() - keys.len());
    keys.len()
}

/// Times the work that must finish although the series keep advancing.
fn measure_operations(group: &mut Group) {
    let mut timed = |what: &str, run: fn(&mut Group)| {
        let start = Instant::now();
        run(group);
        eprintln!("{what}: {:?}", start.elapsed());
    };
    timed("compaction", |group| {
        let compactions = || group.process(A).log().matches("journal compacted").count();
        let before = compactions();
        assert_eq!(group.api(A, "POST", "journal/compact?name=a", "").status, 200);
        await_condition("a compaction", || compactions() > before);
    });
    timed("takeover", |group| {
        group.crash(A);
        group.await_owner(B, A);
    });
    timed("handback", |group| {
        group.start(A);
        group.await_recovery();
    });
}

#[test]
#[ignore = "./tests/run.sh soak series"]
fn every_series_is_delivered_every_minute() {
    let count: usize = crate::variable("SERIES").unwrap_or(100_000);
    let cluster = Cluster::start("4.9.7");
    cluster.create_topic(TOPIC);
    let mut group = Group::new(&cluster.namesrv, DEFAULT_LEASE);
    group.has_small_segments = false;
    group.start_pair();
    let start = Instant::now();
    register(&group, count);
    eprintln!("registered {count} series in {:?}", start.elapsed());

    let before = [A, B].map(|at| usage(&group, at));
    let start_ms = now_ms() + 1;
    let window = start_ms..start_ms + MINUTES as i64 * MINUTE;
    sleep(Duration::from_secs(60 * MINUTES as u64));
    for at in [A, B] {
        let (micros, occurrences) = usage(&group, at);
        let each = (micros - before[at].0) / (occurrences - before[at].1).max(1);
        eprintln!("proxy {at}: {each} µs of CPU time per occurrence of its own");
        let status = read_proc(&group, at, "status");
        for line in status.lines().filter(|it| it.starts_with("VmRSS") || it.starts_with("VmHWM")) {
            eprintln!("proxy {at}: {line}");
        }
    }
    sleep(GRACE);
    measure_operations(&mut group);
    let minutes = (now_ms() - window.end) / MINUTE + 1;
    let disturbed = window.end..window.end + minutes * MINUTE;
    sleep(Duration::from_millis((disturbed.end - now_ms()).max(0) as u64) + GRACE);
    let cancel = format!("timers?topic={TOPIC}&name=job-1");
    let requests = [("DELETE", cancel.as_str()), ("GET", "timers?state=series&limit=100")];
    let statuses = requests.map(|(method, path)| {
        let start = Instant::now();
        let response = group.api(A, method, path, "");
        let elapsed = start.elapsed();
        eprintln!("{method} {path}: {elapsed:?}, unanswered {}", response.json()["unanswered"]);
        response.status
    });
    [A, B].into_iter().for_each(|side| group.crash(side));
    let records = cluster.read_topic(TOPIC);
    assert_eq!(report_deliveries(&records, &window), MINUTES * count);
    eprintln!("with those operations:");
    assert_eq!(report_deliveries(&records, &disturbed), minutes as usize * count);
    assert_eq!(statuses, [200; 2]);
}
