//! Compares delayed sends of single messages with batch sends.

use anyhow::{anyhow, ensure};

use super::{alternate, hold};
use crate::bench::blocking_client::BlockingConn;
use crate::bench::environment::{BenchContext, PROXY, Subject, Testbed};
use crate::bench::load_generator::{Workload, java_request};
use crate::bench::options::Shape;
use crate::bench::report::Case;
use crate::bench::sample::Sample;
use crate::bench::traffic::Traffic;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::units::Millis;
use crate::disk::run_parallel;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request;
use crate::remoting::send::SendField;

const BATCH_SIZE: usize = 32;
/// The single-send baselines: one synchronous producer, and as many messages in flight as with
/// batches. The batch runs keep one batch in flight per connection.
const BASELINE_SHAPES: [Shape; 2] =
    [Shape::ONE_AT_A_TIME, Shape { connections: 4, window: BATCH_SIZE }];

pub(super) fn measure(bench: &BenchContext) -> impl Iterator<Item = anyhow::Result<Case>> {
    BASELINE_SHAPES.into_iter().map(|shape| {
        let due = Millis::from(bench.options.delay);
        let case = format!("{shape} in flight, due in {due}, and in batches");
        let mut subjects = [
            (format!("{PROXY}, alone"), false),
            (format!("{PROXY}, batches of {BATCH_SIZE}"), true),
        ];
        let mut testbed = bench.testbed(&Subject::Build(bench.binary.clone(), &[]), 0)?;
        let slice = |batches: &mut bool| match batches {
            true => run_slice(bench, &mut testbed, shape),
            false => hold::measure_rate(bench, &mut testbed, shape, Traffic::Uniform),
        };
        alternate(bench, case, bench.options.few_pairs(), &mut subjects, slice)
    })
}

fn run_slice(bench: &BenchContext, testbed: &mut Testbed, shape: Shape) -> anyhow::Result<Sample> {
    let clock = SystemClock::new();
    let due = clock.wall_ms() + bench.options.delay.as_millis() as i64;
    let has_time_left = || clock.monotonic() < bench.options.short_slice();
    testbed.start_cpu_timer();
    let load = &bench.workload(testbed.broker, 0);
    let connection = |number| move || send_batches(load, number, due, &has_time_left);
    let accepted = run_parallel((0..shape.connections).map(connection))?.into_iter().sum();
    let took = clock.monotonic().as_secs_f64();
    let sample = Sample::default().measured("accepted_per_s", accepted as f64 / took);
    Ok(testbed.add_cpu_time(sample, accepted).counted("messages", accepted))
}

/// Gives each connection its own range of message numbers.
const NUMBER_STRIDE: usize = 1_000_000_000;

/// Sends batches sequentially and returns the number of accepted messages.
fn send_batches(
    load: &Workload<'_>,
    first: usize,
    due: EpochMs,
    has_time_left: &impl Fn() -> bool,
) -> anyhow::Result<usize> {
    let (mut accepted, body) = (0, vec![b'x'; load.body_size]);
    let mut conn = BlockingConn::open(load.broker)?;
    while has_time_left() {
        let mut entries = Vec::new();
        for index in 0..BATCH_SIZE {
            let number = first * NUMBER_STRIDE + accepted + index;
            let properties = format!(
                "KEYS\u{1}order-4711 user-17\u{2}UNIQ_KEY\u{1}7F0000010A2B63947C6B1A{number:010}\u{2}\
                 WAIT\u{1}true\u{2}TAGS\u{1}created\u{2}TIMER_DELIVER_MS\u{1}{due}"
            );
            put_entry(&mut entries, 0, &body, properties.as_bytes())
                .ok_or_else(|| anyhow!("a message body is too large for a batch"))?;
        }
        let mut batch = java_request(load, "WAIT\u{1}true".to_owned());
        batch.header.set_field(SendField::Batch, "true");
        (batch.header.code, batch.body) = (request::SEND_BATCH_MESSAGE, entries.into());
        let response = conn.call(&batch)?;
        ensure!(response.header.code == 0, "a batch was rejected: {response:?}");
        accepted += BATCH_SIZE;
    }
    Ok(accepted)
}
