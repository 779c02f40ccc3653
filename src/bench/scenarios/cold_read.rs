//! Messages from a far file that is not in the page cache.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::bench::cleanup::make_cold;
use crate::bench::environment::{Bench, Stage};
use crate::bench::ledger::Ledger;
use crate::bench::load_generator::Load;
use crate::bench::options::Shape;
use crate::clock::{Clock, EpochMs, SystemClock};

pub(super) const SHAPE: Shape = Shape { connections: 4, window: 256 };
/// What a proxy accepts in a second at least, so that all is held before it is due.
pub(super) const ACCEPTED_PER_S: f64 = 25_000.0;
/// Beyond what is kept in memory.
const FAR: Duration = Duration::from_secs(3_600);

/// A proxy that is to deliver so many messages, the first soon, each `after_ms` of its number later; and
/// when that first one is due.
///
/// They were held for in an hour, which put them into a file, and this proxy has a clock that is ahead by
/// that hour.
pub(super) fn stage(
    bench: &Bench,
    binary: &Path,
    messages: usize,
    after_ms: impl Fn(usize) -> EpochMs + Sync,
) -> anyhow::Result<(Stage, EpochMs)> {
    let data = bench.scratch.dir("data")?;
    let start = |ahead| bench.start(binary, &data, ahead);
    let ledger = Arc::new(Ledger::new(messages));
    let stage = bench.before_stub(start(Duration::ZERO)?, Arc::clone(&ledger));
    // With time for two starts, and to spare: what is due soon is read ahead.
    let until_due = Duration::from_secs_f64(6.0 + messages as f64 / ACCEPTED_PER_S);
    let first_ms = SystemClock::new().wall_ms() + until_due.as_millis() as i64;
    let load = Load { ahead: FAR, ..stage.load(bench.options.body) };
    load.closed(SHAPE, |id| (id < messages).then(|| first_ms + after_ms(id)))?;
    drop(stage);
    // What the log has of far messages is written to files by the next start.
    start(Duration::ZERO)?.settled(0)?;
    let proxy = start(FAR)?;
    proxy.indexed()?;
    make_cold(&data)?;
    Ok((bench.before_stub(proxy, ledger), first_ms))
}
