//! Cancel rates beside the hold rate, with many pending messages and 32 requests in flight.

mod deployment;
mod http_cancels;
mod reused_key;

use std::cell::RefCell;

use self::deployment::Deployment;
pub(super) use self::http_cancels::check_cancelled;
use super::alternate;
use crate::bench::environment::{BenchContext, Subject};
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
    let data = bench.scratch.fresh_dir("data")?;
    let mut deployments = Vec::new();
    for (name, subject) in bench.subjects() {
        let alone = Deployment::start(bench, &subject, &data.join(&name))?;
        deployments.push((name.clone(), RefCell::new(alone)));
        if let Subject::Build(binary) = subject {
            let pair = Deployment::start_pair(bench, &binary, &data.join(format!("{name} pair")))?;
            deployments.push((format!("{name} with a peer"), RefCell::new(pair)));
        }
    }
    let mut cases = vec![measure_at(bench, &deployments, "usual", usual)?];
    if pending > usual {
        deployments.retain(|(_, deployment)| deployment.borrow().is_one_proxy());
        cases.push(measure_at(bench, &deployments, "large", pending)?);
    }
    drop(deployments);
    cases.extend(reused_key::measure(bench)?);
    Ok(cases)
}

fn measure_at(
    bench: &BenchContext,
    deployments: &[(String, RefCell<Deployment<'_>>)],
    size: &str,
    pending: usize,
) -> anyhow::Result<Case> {
    let case = format!("{size}: {} pending, 32 in flight", format_count(pending));
    for (name, deployment) in deployments {
        bench.progress.report(format!("{case}: {name}: sending the messages"));
        deployment.borrow_mut().fill(pending)?;
    }
    for (_, deployment) in deployments {
        deployment.borrow().await_background_work()?;
    }
    let slice = |deployment: &RefCell<Deployment<'_>>| deployment.borrow_mut().run_slice();
    alternate(bench, case, bench.options.pairs(), deployments, slice)
}
