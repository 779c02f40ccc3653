//! Slot file compaction together with kills, import and evacuation.

use super::check_with;
use crate::pair::step::By;
use crate::pair::{A, B, Pair, Peers, Side};
use crate::process::Settings;
use crate::scenario::{HOUR, Kind, Message, MessageId, Property, Send};

/// Enough to fill several timerlog segments, since compaction waits for their deletion.
const BATCHES: usize = 20;
const BATCH_SIZE: usize = 100;

/// Kills the proxy and waits for a metric of the new process. A start runs a cycle at once, which
/// otherwise takes 15 seconds.
fn restart_until(pair: &mut Pair, side: Side, metric: &str, reached: impl Fn(i64) -> bool) {
    pair.kill(side);
    pair.nodes[side].start();
    pair.wait_for(metric, |pair| reached(pair.nodes[side].process.find_metric(metric).unwrap()));
}

/// Cancels all but every hundredth message. Returns the others once their file is compacted.
fn cancel_and_compact(pair: &mut Pair, at: Side) -> Vec<MessageId> {
    restart_until(pair, at, "store_near", |in_memory| in_memory == 0);
    let (kept, cancelled): (Vec<_>, Vec<_>) =
        (0..BATCHES * BATCH_SIZE).partition(|id| id % 100 == 0);
    let list: Vec<_> = cancelled.into_iter().map(|id| (By::UniqueKey, id)).collect();
    let body: Vec<_> = list.iter().map(|&(by, id)| pair.name(by, id)).collect();
    pair.wait_for("the cancels", |pair| {
        let response = pair.api(at, "POST", "timers/cancel?topic=Orders", &body.join("\n"));
        response.body.lines().filter(|line| line.starts_with("never ")).count() == list.len()
    });
    list.iter().for_each(|&(_, id)| pair.record_cancel(id, "never"));
    restart_until(pair, at, "store_reclaimed_bytes_total", |bytes| bytes > 0);
    kept
}

/// Without a history, only tombstones show that a compacted message was cancelled. After an
/// evacuation they must match the ids of the first owner.
#[test]
fn import_does_not_restore_cancelled_messages_after_compaction() {
    let configure = |_, settings: &mut Settings| settings.flags.push("--history=0s".into());
    std::thread::scope(|scope| {
        for owner in [A, B] {
            let test = move |pair: &mut Pair| {
                let batch = [Message::Delayed(Property::DelayMs, 72 * HOUR); BATCH_SIZE];
                for _ in 0..BATCHES {
                    pair.send(A, &Send::new(Kind::Batch, &batch));
                }
                let file = pair.run(A, &["export"]);
                if owner == B {
                    pair.evacuate(A);
                }
                let kept = cancel_and_compact(pair, owner);
                pair.kill(owner);
                let (lines, _trailer) = file.trim_end().rsplit_once('\n').unwrap();
                let mut results = String::new();
                pair.wait_for("the import", |pair| {
                    let response = pair.api(owner, "POST", "import", lines);
                    results = response.body;
                    response.status == 200
                });
                let known = results.lines().filter(|line| line.starts_with("known ")).count();
                assert_eq!(known, BATCHES * BATCH_SIZE, "{results:.500}");
                assert_eq!(pair.nodes[owner].owned().unwrap().len(), kept.len());
            };
            let thread = std::thread::Builder::new().name(format!("compaction_at_{owner}"));
            thread.spawn_scoped(scope, move || check_with(Peers::None, configure, test)).unwrap();
        }
    });
}
