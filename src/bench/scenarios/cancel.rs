//! Cancel rates beside the hold rate, with many pending messages and 32 requests in flight.

mod deployment;
mod reused_key;

use self::deployment::Deployment;
use super::alternate;
use crate::bench::environment::{BenchContext, DATA_DIR, Subject};
use crate::bench::options::Options;
use crate::bench::report::{Case, format_count};

/// A larger `--pending` is measured at this size too, for comparison.
const USUAL_PENDING: usize = 1_000_000;

/// The pair of peers has its own messages.
pub(super) fn peak_pending(options: &Options) -> usize {
    options.pending + options.pending.min(USUAL_PENDING)
}

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let pending = bench.options.pending;
    let usual = pending.min(USUAL_PENDING);
    bench.scratch.fresh_dir(DATA_DIR)?;
    let mut deployments = Vec::new();
    for (name, subject) in bench.subjects() {
        let alone = bench.testbed_in(&format!("{DATA_DIR}/{name}"), &subject, 0)?;
        deployments.push((name.clone(), Deployment::new(bench, vec![alone])));
        if let Subject::Build(binary, _) = subject {
            let pair = Deployment::start_pair(bench, &binary, &format!("{DATA_DIR}/{name} pair"))?;
            deployments.push((format!("{name} with a peer"), pair));
        }
    }
    let mut cases = vec![measure_at(bench, &mut deployments, "usual", usual)?];
    if pending > usual {
        deployments.retain(|(_, deployment)| deployment.is_one_proxy());
        cases.push(measure_at(bench, &mut deployments, "large", pending)?);
    }
    drop(deployments);
    cases.extend(reused_key::measure(bench)?);
    Ok(cases)
}

fn measure_at(
    bench: &BenchContext,
    deployments: &mut [(String, Deployment<'_>)],
    size: &str,
    pending: usize,
) -> anyhow::Result<Case> {
    let case = format!("{size}: {} pending, 32 in flight", format_count(pending));
    for (name, deployment) in &mut *deployments {
        bench.progress.report(format!("{case}: {name}: sending the messages"));
        deployment.fill(pending)?;
    }
    for (_, deployment) in &*deployments {
        deployment.await_background_work()?;
    }
    alternate(bench, case, bench.options.pairs(), deployments, Deployment::run_slice)
}
