//! Bursts of messages that differ as real traffic does, while another topic must stay on time.

use std::time::Duration;

use super::alternate;
use super::burst::{await_burst, due_after_sending};
use super::cold_read::ACCEPTED_PER_S;
use crate::bench::environment::{BenchContext, PROXY, Subject};
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::bench::traffic::{Traffic, is_for_other_topic};
use crate::clock::EpochMs;

/// The other topic's messages are due within this time after the burst begins.
const OTHER_TOPIC_SPREAD_MS: usize = 500;
const DISTANT: Duration = Duration::from_millis(2);

/// A name, the messages, and the latency of the broker.
type Kind = (&'static str, Traffic, Duration);

const CASES: [Kind; 7] = [
    ("uniform", Traffic::Uniform, Duration::ZERO),
    ("50% compressed", Traffic::Compressed(2), Duration::ZERO),
    ("mixed clients", Traffic::MixedClients, Duration::ZERO),
    ("one queue", Traffic::OneQueue, Duration::ZERO),
    ("10% compressed", Traffic::Compressed(10), Duration::ZERO),
    ("a broker 2 ms away, eight queues", Traffic::MixedClients, DISTANT),
    ("a broker 2 ms away, a single queue", Traffic::OneQueue, DISTANT),
];

/// Only the first two cases have a target, and so need an interval.
pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let mut cases = compare(bench, &CASES[..2], bench.options.few_pairs())?;
    cases.extend(compare(bench, &CASES[2..], bench.options.runs)?);
    Ok(cases)
}

/// The cases alternate too, so that they can be compared with each other.
fn compare(bench: &BenchContext, kinds: &[Kind], runs: usize) -> anyhow::Result<Vec<Case>> {
    let (mut cases, mut all) = (Vec::new(), Vec::new());
    let messages = format!("{} messages", format_count(bench.options.messages));
    for &(case, traffic, latency) in kinds {
        let mut subjects = bench.subjects();
        let unbatched = Subject::Build(bench.binary.clone(), &["--storm-batches", "off"]);
        subjects.push((format!("{PROXY}, batches off"), unbatched));
        // Only the stub can be made distant. If there are targets, they take the other cases.
        let on_targets = latency.is_zero() && !bench.options.targets.is_empty();
        subjects.retain(|(_, subject)| matches!(subject, Subject::Target(_)) == on_targets);
        cases.push((format!("{messages}, {case}"), subjects.len()));
        all.extend(subjects.into_iter().map(|(name, subject)| (name, (subject, traffic, latency))));
    }
    let slice = |(subject, traffic, latency): &mut (Subject, Traffic, Duration)| {
        bench.stub.set_latency(*latency);
        run_slice(bench, subject, *traffic)
    };
    let Case { mut subjects, control, .. } = alternate(bench, messages, runs, &mut all, slice)?;
    bench.stub.set_latency(Duration::ZERO);
    let case = |(name, count)| Case { name, subjects: subjects.drain(..count).collect(), control };
    Ok(cases.into_iter().map(case).collect())
}

fn run_slice(bench: &BenchContext, subject: &Subject, traffic: Traffic) -> anyhow::Result<Sample> {
    let messages = bench.options.messages;
    let mut testbed = bench.testbed(subject, messages)?;
    let other_topic = bench.add_topic(&mut testbed, subject)?;
    let due_ms = due_after_sending(messages, ACCEPTED_PER_S);
    let offset_ms = |id| match is_for_other_topic(id) {
        true => (id * OTHER_TOPIC_SPREAD_MS / messages) as EpochMs,
        false => 0,
    };
    let load = testbed.workload(bench.options.body);
    Workload { traffic, other_topic: Some(&other_topic), ..load }
        .run_closed_loop(Shape::FILL, |id| Some(due_ms + offset_ms(id)))?;
    await_burst(&mut testbed, due_ms)?;
    let burst = testbed.ledger.lateness(|id| !is_for_other_topic(id));
    let other = testbed.ledger.lateness(is_for_other_topic);
    let sample = Sample::default()
        .measured("last_after_s", burst.quantile_ms(1.0) / 1e3)
        .measured("other_topic_late_p99_ms", other.quantile_ms(0.99));
    Ok(testbed.ledger.add_counts(sample))
}
