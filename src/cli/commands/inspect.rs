//! `inspect` and `verify`: reports on the data directory of a stopped proxy.
//!
//! The report goes to stdout; progress and the verdict go to stderr. [`crate::store::survey`] reads
//! the directory and detects corruption.

use std::collections::BTreeMap;
use std::io::{Write, stdout};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;

use crate::cli::text::Text;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::times::utc;
use crate::store::{Damaged, Depth, InspectReport, Pending, survey};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Prints a summary of a data directory, including any corruption that it encounters.
pub(crate) fn inspect(dir: &Path) -> anyhow::Result<ExitCode> {
    let report = survey(dir, Depth::Index, &mut progress())?;
    let out = &mut Text::default();
    write_segments(&report, out);
    write_slots(&report, out);
    write_levels(&report, out);
    write_pending(&report, out);
    write_regions("corrupt", &report.damaged, out);
    stdout().write_all(out.0.as_bytes()).context("cannot write to stdout")?;
    Ok(verdict(&report))
}

/// Checks every record, and prints the pending messages and all corrupt regions.
pub(crate) fn verify(dir: &Path) -> anyhow::Result<ExitCode> {
    let mut report = survey(dir, Depth::Records, &mut progress())?;
    report.damaged.extend(lost_cluster(dir, &report));
    let out = &mut Text::default();
    write_pending(&report, out);
    write_regions("note", &report.notes, out);
    write_regions("corrupt", &report.damaged, out);
    stdout().write_all(out.0.as_bytes()).context("cannot write to stdout")?;
    let code = verdict(&report);
    if report.damaged.is_empty() {
        let held: u64 = report.segments.iter().map(|segment| segment.held).sum();
        let far: u64 = report.slots.iter().map(|slot| slot.held).sum();
        note!(
            "ok: segments: {}, messages in them: {held}, slot files: {}, messages in them: {far}, \
             no corruption",
            report.segments.len(),
            report.slots.len()
        );
    }
    Ok(code)
}

/// Reports a directory that has pending messages but no record of their cluster.
fn lost_cluster(dir: &Path, report: &InspectReport) -> Option<Damaged> {
    let exists = |name| dir.join(name).exists();
    // The survey reports a missing file that still has its version file.
    let has_record =
        ["cluster.json", "cluster.json.version", "brokers.json"].into_iter().any(exists);
    let is_lost = !has_record && exists("attempts.json") && !report.pending.is_empty();
    let why = "the file is missing; restore it, or start once with --adopt-store".to_owned();
    is_lost.then(|| Damaged { file: dir.join("cluster.json"), offset: 0, bytes: 0, why })
}

fn verdict(report: &InspectReport) -> ExitCode {
    match report.damaged.len() {
        0 => ExitCode::SUCCESS,
        count => {
            let advice = match report.refused {
                true => "The proxy will not start until the problems above are fixed",
                false => {
                    "The proxy can still start. Messages in corrupt records are lost, and those of a \
                     slot file whose completions cannot be rebuilt are set aside"
                }
            };
            note!("error: corrupt regions: {count}. {advice}");
            ExitCode::FAILURE
        }
    }
}

fn progress() -> impl FnMut(usize, usize) {
    let clock = SystemClock::new();
    let mut last_report = clock.monotonic();
    move |done, total| {
        if clock.monotonic().saturating_sub(last_report) >= PROGRESS_INTERVAL {
            last_report = clock.monotonic();
            note!("{done} of {total} files read");
        }
    }
}

fn write_segments(report: &InspectReport, out: &mut Text) {
    let line = |out: &mut Text, cells: [&str; 5]| {
        let [file, size, held, pending, ended] = cells;
        out.line(format!("{file:<20} {size:>10} {held:>10} {pending:>10} {ended:>10}"))
    };
    line(out, ["segment", "MiB", "held", "pending", "ended"]);
    for segment in &report.segments {
        let file = segment.file.file_name().unwrap_or_default().to_string_lossy();
        let counts = [segment.held, segment.pending, segment.ended].map(|count| count.to_string());
        let [held, pending, ended] = &counts;
        line(out, [&file, &mib(segment.bytes), held, pending, ended]);
    }
    out.line("");
}

fn write_slots(report: &InspectReport, out: &mut Text) {
    if report.slots.is_empty() {
        return;
    }
    let width = Text::time(0).len();
    let line = |out: &mut Text, cells: [&str; 6]| {
        let [file, level, from, size, held, pending] = cells;
        out.line(format!(
            "{file:<20} {level:<7} {from:<width$} {size:>10} {held:>10} {pending:>10}"
        ))
    };
    line(out, ["slot file", "level", "from", "MiB", "held", "pending"]);
    for slot in &report.slots {
        let file = slot.file.file_name().unwrap_or_default().to_string_lossy();
        let [held, pending] = [slot.held, slot.pending].map(|count| count.to_string());
        let (level, from, size) = (slot.level.to_string(), time(slot.start_ms), mib(slot.bytes));
        line(out, [&file, &level, &from, &size, &held, &pending]);
    }
    out.line("");
}

fn write_levels(report: &InspectReport, out: &mut Text) {
    out.line(format!("{:>10} {:>10}  level", "pending", "MiB"));
    for (level, all) in &report.levels {
        out.line(format!("{:>10} {:>10}  {level}", all.count, mib(all.bytes)));
    }
    out.line("");
}

/// Prints pending messages by topic and broker; one row per queue would be too many.
fn write_pending(report: &InspectReport, out: &mut Text) {
    let mut topics = BTreeMap::<(String, &str), Pending>::new();
    for (lane, pending) in &report.pending {
        let key = (lane.topic.escape_ascii().to_string(), lane.broker_name());
        topics.entry(key).and_modify(|all| *all = all.and(*pending)).or_insert(*pending);
    }
    let width = Text::time(0).len();
    let line = |out: &mut Text, cells: [&str; 6]| {
        let [count, size, first, last, topic, broker] = cells;
        let line =
            format!("{count:>10} {size:>10}  {first:<width$}  {last:<width$}  {topic} {broker}");
        out.line(line.trim_end());
    };
    line(out, ["pending", "MiB", "first due", "last due", "topic", "broker"]);
    let row = |out: &mut Text, all: &Pending, topic: &str, broker: &str| {
        let (count, size) = (all.count.to_string(), mib(all.bytes));
        line(out, [&count, &size, &time(all.first_ms), &time(all.last_ms), topic, broker])
    };
    for ((topic, broker), all) in &topics {
        row(out, all, topic, broker);
    }
    match topics.values().copied().reduce(Pending::and) {
        Some(all) => row(out, &all, "all", ""),
        None => out.line(format!("{:>10}", 0)),
    }
}

fn write_regions(kind: &str, regions: &[Damaged], out: &mut Text) {
    for Damaged { file, offset, bytes, why } in regions {
        let place = if *bytes > 0 { format!(" offset {offset}, {bytes} bytes") } else { "".into() };
        out.line(format!("{kind}: {}{place}: {why}", file.display()));
    }
}

fn time(at_ms: EpochMs) -> String {
    Text::time_with(utc, at_ms)
}

fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use bytes::Bytes;

    use super::*;
    use crate::store::{LaneKey, Level, SegmentReport, SlotReport};

    fn lane(broker: &str, topic: &'static [u8], queue: i32) -> LaneKey {
        let topic = Bytes::from_static(topic);
        LaneKey { broker: broker.to_owned(), topic, queue, ordered: false }
    }

    #[test]
    fn report_groups_by_topic_and_locates_corruption() {
        let pending_of =
            |count, first_ms, last_ms| Pending { count, bytes: count << 20, first_ms, last_ms };
        let report = InspectReport {
            segments: vec![SegmentReport {
                file: PathBuf::from("/d/timerlog/000000000007.log"),
                bytes: 3 << 19,
                held: 5,
                pending: 4,
                ended: 1,
            }],
            slots: vec![SlotReport {
                file: PathBuf::from("/d/far/0000000003.slot"),
                level: Level::TenMinutes,
                start_ms: 1_700_000_400_000,
                bytes: 5 << 19,
                held: 9,
                pending: 8,
            }],
            levels: BTreeMap::from([
                (Level::Near, pending_of(1, 0, 0)),
                (Level::TenMinutes, pending_of(8, 0, 0)),
            ]),
            pending: BTreeMap::from([
                (lane("a", b"T", 0), pending_of(1, 1_700_000_000_000, 1_700_000_000_001)),
                (lane("a", b"T", 1), pending_of(2, 1_600_000_000_000, 1_600_000_000_000)),
                (lane("b", b"odd\n", 1), pending_of(1, 0, i64::MAX)),
            ]),
            damaged: vec![
                Damaged { file: "/d/x.log".into(), offset: 64, bytes: 8, why: "bad".into() },
                Damaged { file: "/d/y.log".into(), offset: 0, bytes: 0, why: "missing".into() },
            ],
            notes: Vec::new(),
            refused: false,
        };
        let mut out = Text::default();
        write_segments(&report, &mut out);
        write_slots(&report, &mut out);
        write_levels(&report, &mut out);
        write_pending(&report, &mut out);
        write_regions("corrupt", &report.damaged, &mut out);
        insta::assert_snapshot!(out.0, @r"
        segment                     MiB       held    pending      ended
        000000000007.log            1.5          5          4          1

        slot file            level   from                            MiB       held    pending
        0000000003.slot      10 min  2023-11-14T22:20:00Z            2.5          9          8

           pending        MiB  level
                 1        1.0  near
                 8        8.0  10 min

           pending        MiB  first due                 last due                  topic broker
                 3        3.0  2020-09-13T12:26:40Z      2023-11-14T22:13:20.001Z  T a
                 1        1.0  1970-01-01T00:00:00Z      9223372036854775807 ms    odd\n b
                 4        4.0  1970-01-01T00:00:00Z      9223372036854775807 ms    all
        corrupt: /d/x.log offset 64, 8 bytes: bad
        corrupt: /d/y.log: missing
        ");
    }
}
