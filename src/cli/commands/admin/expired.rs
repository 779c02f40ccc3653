//! `expired --deliver`: repeats the request, which has a time limit, and adds up the results.

use super::connection::AdminOptions;
use crate::api::Merged;
use crate::api::client::{Request, Response};
use crate::api::expired::ExpiredHandled;

/// Continues as long as fewer messages remain. Returns one response for all steps.
pub(super) async fn deliver(proxy: &AdminOptions, request: &Request) -> anyhow::Result<Response> {
    let first = proxy.send(request.clone()).await?;
    let Ok(mut all) = first.json::<Merged<ExpiredHandled>>() else { return Ok(first) };
    let mut remaining_before = u64::MAX;
    while all.body.more && all.body.remaining < remaining_before {
        let ExpiredHandled { queued, skipped, remaining, .. } = all.body;
        note!("{queued} queued for delivery, {remaining} still saved");
        remaining_before = remaining;
        match next_step(proxy, request).await {
            // Each step covers all saved messages, so its reasons and missing proxies are current.
            Ok(step) => {
                all = step;
                all.body.queued = all.body.queued.saturating_add(queued);
                all.body.skipped = all.body.skipped.saturating_add(skipped);
            }
            // The results of the earlier steps must still be shown.
            Err(err) => {
                all.problems.push(format!("{err:#}"));
                break;
            }
        }
    }
    Ok(Response(hyper::Response::new(serde_json::to_vec(&all)?.into())))
}

async fn next_step(
    proxy: &AdminOptions,
    request: &Request,
) -> anyhow::Result<Merged<ExpiredHandled>> {
    let response = proxy.send(request.clone()).await?;
    Ok(response.json()?)
}
