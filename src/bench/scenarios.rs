//! The benchmark scenarios, one per file.

mod admin_api;
mod batches;
mod burst;
mod cold_read;
mod disk;
mod export_import;
mod hold;
mod pending;
mod relay;
mod steady_load;
mod tls;
mod transactions;

use super::environment::BenchContext;
use super::options::Part;
use super::report::{Case, Sample};

/// Runs one scenario.
pub(super) fn measure(part: Part, bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    match part {
        Part::Disk => disk::measure(bench),
        Part::Hold => hold::measure(bench),
        Part::Steady => steady_load::measure(bench),
        Part::Storm => burst::measure(bench),
        Part::Pending => pending::measure(bench),
        Part::Relay => {
            let mut cases = relay::measure(bench)?;
            cases.extend(tls::measure(bench)?);
            Ok(cases)
        }
    }
}

/// Measures the subjects alternately, `runs` times each, and prints progress to stderr.
fn alternate<S>(
    part: Part,
    case: String,
    runs: usize,
    subjects: &[(String, S)],
    mut slice: impl FnMut(&S) -> anyhow::Result<Sample>,
) -> anyhow::Result<Case> {
    let mut samples: Vec<_> = subjects.iter().map(|(name, _)| (name.clone(), Vec::new())).collect();
    for run in 1..=runs {
        for ((name, subject), (_, samples)) in subjects.iter().zip(&mut samples) {
            let sample = slice(subject)?;
            note!("{}, {case}, run {run} of {runs}: {name}: {}", part.name(), sample.headline());
            samples.push(sample);
        }
    }
    Ok(Case { name: case, subjects: samples })
}
