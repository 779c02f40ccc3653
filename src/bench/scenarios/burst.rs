//! The delivery rate of a burst of messages that are all due at once, read from the recently
//! written timerlog or from a slot file that is not in the page cache.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::alternate;
use super::cold_read::{self, ACCEPTED_PER_S};
use crate::bench::environment::{BenchContext, Subject, Testbed};
use crate::bench::options::Shape;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::clock::{Clock, EpochMs, SystemClock};

/// The lowest expected send rate of a target, used to finish sending before the due time.
const TARGET_ACCEPTED_PER_S: f64 = 10_000.0;
/// Stop waiting if no message arrives for this long after the due time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (messages, runs) = (format_count(bench.options.messages), bench.options.runs);
    let near = format!("{messages} messages, accepted seconds before");
    let slice = |subject: &mut Subject| run_near_slice(bench, subject);
    let near = alternate(bench, near, bench.options.few_pairs(), &mut bench.subjects(), slice)?;
    let far = format!("{messages} messages, from a file that is not in the page cache");
    let slice = |binary: &mut PathBuf| run_far_slice(bench, binary);
    let far = alternate(bench, far, runs, &mut bench.builds(), slice)?;
    Ok(vec![near, far])
}

fn run_near_slice(bench: &BenchContext, subject: &Subject) -> anyhow::Result<Sample> {
    let testbed = bench.testbed(subject, bench.options.messages)?;
    let per_s = match subject {
        Subject::Build(..) => ACCEPTED_PER_S,
        Subject::Target(_) => TARGET_ACCEPTED_PER_S,
    };
    let due_ms = due_after_sending(bench.options.messages, per_s);
    let load = testbed.workload(bench.options.body);
    load.run_closed_loop(Shape::FILL, |_| Some(due_ms))?;
    drain(testbed, due_ms)
}

fn run_far_slice(bench: &BenchContext, binary: &Path) -> anyhow::Result<Sample> {
    let (testbed, due_ms) = cold_read::prepare(bench, binary, bench.options.messages, |_| 0)?;
    drain(testbed, due_ms)
}

/// A due time that leaves enough time to send the messages.
pub(super) fn due_after_sending(messages: usize, per_s: f64) -> EpochMs {
    SystemClock::new().wall_ms() + 1_000 + (1e3 * messages as f64 / per_s) as EpochMs
}

/// Waits for all messages, and returns the peak memory in MiB.
pub(super) fn await_burst(testbed: &mut Testbed, due_ms: EpochMs) -> anyhow::Result<Option<f64>> {
    let margin_ms = due_ms - SystemClock::new().wall_ms();
    if margin_ms < 0 {
        note!(
            "note: setup finished {} ms after the messages were due; reduce --messages",
            -margin_ms
        );
    }
    testbed.start_cpu_timer();
    let until_due = Duration::from_millis(margin_ms.max(0).cast_unsigned());
    testbed.await_arrivals(until_due + IDLE_TIMEOUT)
}

fn drain(mut testbed: Testbed, due_ms: EpochMs) -> anyhow::Result<Sample> {
    let memory = await_burst(&mut testbed, due_ms)?;
    let arrivals = testbed.ledger.arrivals();
    let (first, last) = arrivals.min_max().unwrap_or_default();
    let took = (last - first).max(1) as f64 / 1e9;
    let sample = Sample::default()
        .measured("drained_per_s", testbed.ledger.arrived_count() as f64 / took)
        .measured("last_after_s", last as f64 / 1e9 - due_ms as f64 / 1e3);
    let sample = testbed
        .add_cpu_time(sample, testbed.ledger.arrived_count())
        .measured("most_memory_mib", memory);
    Ok(testbed.ledger.add_lateness(sample))
}
