//! Pages of pending messages as JSON Lines.

use std::borrow::Cow;

use tokio::time::{Instant, sleep};

use crate::acl::ProxyAccount;
use crate::metrics::Metrics;
use crate::store::{Filter, Held, LookupError, MessagePage, Place, Scan};
use crate::timers::TimerService;
use crate::timers::export_format;

/// Above this many accepted messages per second, an export sleeps two thirds of the time.
const BUSY_RATE: f64 = 10_000.0;

/// Returns one page as JSON Lines, and the cursor of the next page.
pub(crate) async fn export(
    timers: &TimerService,
    metrics: &Metrics,
    filter: &Filter,
    (after, limit): (Option<Place>, usize),
) -> Result<(Vec<u8>, Option<Place>), LookupError> {
    timers.store.check_none_set_aside(&filter.due_ms)?;
    let account = timers.settings.account.clone();
    let encode = move |page: MessagePage| {
        (encode(page.messages.iter().map(|(_, held)| held), account.as_deref()), page.next)
    };
    let (started, accepted) = (Instant::now(), metrics.store_accepted.get());
    let page = timers.store.scan_and(Scan::for_export(filter, after, limit), encode).await?;
    let elapsed = started.elapsed();
    if (metrics.store_accepted.get() - accepted) as f64 > BUSY_RATE * elapsed.as_secs_f64() {
        sleep(2 * elapsed).await;
    }
    Ok(page)
}

pub(super) fn encode<'a>(
    messages: impl Iterator<Item = &'a Held>,
    account: Option<&ProxyAccount>,
) -> Vec<u8> {
    let mut lines = Vec::new();
    for mut held in messages.map(Cow::Borrowed) {
        // The importer derives this mark again. Release 89519ed would index it wrongly.
        if held.hold.original_id().is_some() {
            held.to_mut().hold.set_original_id(None);
        }
        if let Err(cause) = export_format::write(&held, account, &mut lines) {
            tracing::error!(id = held.id.0, cause, "cannot export a message");
        }
    }
    lines
}
