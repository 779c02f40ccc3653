//! Waits for the next entry of an idle queue, instead of reading its end ten times a second.
//!
//! The long poll only wakes the standby, which then reads as usual. Once the owner has missed a
//! heartbeat, the standby polls again, so that a takeover starts on time.

use std::time::Duration;

use tokio::time::sleep;

use crate::clock::since_boot;
use crate::journal::broker::view::{QueueView, heartbeat_interval};
use crate::journal::format::header::EntryKind;
use crate::journal::worker::Link;

/// Limits how long a standby may overlook a change that adds no entry, such as a new master.
const MAX_WAIT: Duration = Duration::from_millis(2_500);

/// Returns false if the queue must be polled.
pub(super) async fn await_entry(link: &Link, view: &QueueView) -> bool {
    let queue = &link.ctx.queue;
    let now = since_boot();
    let max_wait = max_wait(view, now);
    if max_wait.is_zero() || queue.is_own() || !link.facts().has_long_polls {
        return false;
    }
    // The standby has no lag while the broker has nothing for it.
    queue.set_applied_until(now + max_wait);
    tokio::select! {
        biased;
        () = queue.wakeup.notified() => {}
        // The next read reports an error.
        _ = link.connection.await_message(view.next, max_wait) => {}
        () = sleep(max_wait) => {}
    }
    queue.set_applied_until(since_boot());
    true
}

fn max_wait(view: &QueueView, now: Duration) -> Duration {
    match view.header() {
        _ if view.unreadable.is_some() => Duration::ZERO,
        Some(header) if header.kind == EntryKind::Data => {
            let overdue_after = heartbeat_interval(header.lease()) * 5 / 4;
            overdue_after.saturating_sub(view.silent_for(now)).min(MAX_WAIT)
        }
        Some(header) if header.kind == EntryKind::Release => Duration::ZERO,
        _ => MAX_WAIT,
    }
}
