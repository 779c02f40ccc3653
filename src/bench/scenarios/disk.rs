//! Compares raw disk throughput with the store's. The baseline writes and syncs batches of records
//! to a plain file; the store gets the same number of holds in flight. The messages are due within
//! minutes, so that both write the same bytes: far messages would be written twice.
//!
//! Runs in this process, because only the disk and the store are measured.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;

use super::alternate;
use crate::bench::environment::BenchContext;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::clock::{Clock, SystemClock};
use crate::config::Flush;
use crate::disk::Disk;
use crate::metrics::Metrics;
use crate::store::{Hold, LaneKey, Options, Outcome, Store};

const BATCH_SIZES: [usize; 3] = [1, 64, 1_024];
/// The size of the baseline file. A slice ends early after writing this much.
const FILE_BYTES: u64 = 256 << 20;
const NEAR_MEMORY_BYTES: u64 = 128 << 20;
const MINUTE_MS: i64 = 60_000;
/// The bytes that the store writes per message in addition to the body, for a typical send.
const RECORD_OVERHEAD_BYTES: usize = 72 + HEADER_BYTES + 73;
const HEADER_BYTES: usize = 280;

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (body, slice) = (bench.options.body, bench.options.short_slice());
    let mut subjects = [("write and fdatasync".to_owned(), false), ("store".to_owned(), true)];
    let cases = BATCH_SIZES.into_iter().map(|batch| {
        let case = format!("{} messages at a time", format_count(batch));
        alternate(bench, case, bench.options.pairs(), &mut subjects, |uses_store| {
            let write = if *uses_store { measure_store } else { measure_raw_disk };
            let per_s = write(&bench.scratch.fresh_dir("disk")?, batch, body, slice)?;
            Ok(Sample::default().measured("messages_per_s", per_s))
        })
    });
    cases.collect()
}

fn measure_raw_disk(dir: &Path, batch: usize, body: usize, slice: Duration) -> anyhow::Result<f64> {
    let path = dir.join("bare");
    let file: File = Disk::default().allocate(&path, FILE_BYTES)?;
    file.sync_all()?;
    let bytes = vec![7; (RECORD_OVERHEAD_BYTES + body).next_multiple_of(8) * batch];
    let clock = SystemClock::new();
    let (mut offset, mut messages) = (0, 0);
    while clock.monotonic() < slice && offset + bytes.len() as u64 <= FILE_BYTES {
        file.write_all_at(&bytes, offset)?;
        file.sync_data()?;
        offset += bytes.len() as u64;
        messages += batch;
    }
    Ok(messages as f64 / clock.monotonic().as_secs_f64())
}

/// Keeps `window` holds in flight and returns the messages stored per second.
fn measure_store(dir: &Path, window: usize, body: usize, slice: Duration) -> anyhow::Result<f64> {
    let clock = Arc::new(SystemClock::new());
    let options = Options::new(dir.join("data"), Flush::Sync, NEAR_MEMORY_BYTES);
    let opening = Store::open(options, Arc::clone(&clock) as _, &Metrics::new(), None)?;
    opening.recovered.blocking_recv().context("the store stopped during recovery")??;
    let message = message(clock.wall_ms() + MINUTE_MS, body);
    let (outcome_tx, outcome) = channel();
    let send = || {
        let outcome_tx = outcome_tx.clone();
        // The receiver is dropped after the first failed hold.
        let callback = move |outcome| outcome_tx.send(outcome).unwrap_or_default();
        opening.store.submit(message.clone(), Box::new(callback));
    };
    let max_messages = FILE_BYTES as usize / (RECORD_OVERHEAD_BYTES + body);
    let clock = SystemClock::new();
    (0..window).for_each(|_| send());
    let (mut sent, mut held) = (window, 0);
    while held < sent {
        if let Outcome::Refused(why) | Outcome::Unconfirmed { why, .. } = outcome.recv()? {
            return Err(why).context("the store rejected a message");
        }
        held += 1;
        if clock.monotonic() < slice && sent < max_messages {
            send();
            sent += 1;
        }
    }
    let rate = held as f64 / clock.monotonic().as_secs_f64();
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(opening.store.close());
    Ok(rate)
}

fn message(due_ms: i64, body: usize) -> Hold {
    Hold {
        due_ms,
        accepted_ms: due_ms - MINUTE_MS,
        lane: LaneKey {
            broker: "broker-a".to_owned(),
            topic: Bytes::from_static(b"bench-topic"),
            queue: 1,
            ordered: false,
        },
        unique_key: Bytes::from_static(b"7F0000010001000000000000ABCD0001"),
        keys: Bytes::from_static(b"order-1"),
        client: "127.0.0.1:40000".to_owned(),
        header: Bytes::from(vec![b'h'; HEADER_BYTES]),
        body: Bytes::from(vec![b'b'; body]),
    }
}
