//! Takes over a queue whose base does not list the cancels that came before it.

use crate::journal::broker::view::QueueView;
use crate::journal::worker::QueueContext;
use crate::store::CancelRecord;

/// Tells the store if the queue lacks cancels, because an earlier release wrote its base. That
/// release may also have made the claim.
pub(super) async fn record_missing_cancels(
    ctx: &QueueContext,
    view: &QueueView,
) -> anyhow::Result<()> {
    if let Some(header) = view.header().filter(|header| header.lacks_former_cancels()) {
        let record = CancelRecord::unrecorded_before(header.delivered_until_ms());
        ctx.journal.store().add_cancels(vec![record]).await?;
    }
    Ok(())
}
