//! Compares delayed sends of single messages with batch sends.

use std::sync::Arc;

use anyhow::{anyhow, ensure};

use super::alternate;
use crate::bench::blocking_client::Wire;
use crate::bench::environment::{Bench, PROXY};
use crate::bench::ledger::Ledger;
use crate::bench::options::{Part, Shape};
use crate::bench::report::{Case, Sample};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::config::units::Millis;
use crate::disk::side_by_side;
use crate::remoting::batch::put_entry;
use crate::remoting::code::request;
use crate::remoting::command::Command;

const MEMBERS: usize = 32;
/// The single-send baselines: one synchronous producer, and as many messages in flight as with
/// batches. The batch runs keep one batch in flight per connection.
const ALONE: [Shape; 2] =
    [Shape { connections: 1, window: 1 }, Shape { connections: 4, window: MEMBERS }];

pub(super) fn measure(bench: &Bench) -> impl Iterator<Item = anyhow::Result<Case>> {
    ALONE.into_iter().map(|alone| {
        let due = Millis::from(bench.options.delay);
        let case = format!("{alone} in flight, due in {due}, and in batches");
        let subjects =
            [(format!("{PROXY}, alone"), false), (format!("{PROXY}, batches of {MEMBERS}"), true)];
        let slice = |batches: &bool| slice(bench, alone, *batches);
        alternate(Part::Hold, case, bench.options.runs, &subjects, slice)
    })
}

fn slice(bench: &Bench, alone: Shape, batches: bool) -> anyhow::Result<Sample> {
    let proxy =
        bench.start(&bench.binary, &bench.scratch.dir("data")?, std::time::Duration::ZERO)?;
    let most = if batches { 0 } else { bench.options.most() };
    let mut stage = bench.before_stub(proxy, Arc::new(Ledger::new(most)));
    let clock = SystemClock::new();
    let due = clock.wall_ms() + bench.options.delay.as_millis() as i64;
    let goes_on = || clock.monotonic() < bench.options.slice;
    stage.begin();
    let accepted = if batches {
        let connection =
            |number| send(Wire::open(stage.broker)?, number, due, bench.options.body, &goes_on);
        let connection = &connection;
        let numbers = 0..alone.connections;
        let accepted = side_by_side(numbers.map(|number| move || connection(number)))?;
        accepted.into_iter().sum()
    } else {
        stage.load(bench.options.body).closed(alone, |_| goes_on().then_some(due))?;
        stage.ledger.accepted_count()
    };
    let took = clock.monotonic().as_secs_f64();
    let sample = Sample::default().measured("accepted_per_s", accepted as f64 / took);
    Ok(stage.cpu(sample, accepted).counted("messages", accepted))
}

/// Gives each connection its own range of message numbers.
const APART: usize = 1_000_000_000;

/// Sends batches sequentially and returns the number of accepted messages.
fn send(
    mut wire: Wire,
    first: usize,
    due: EpochMs,
    body: usize,
    goes_on: &impl Fn() -> bool,
) -> anyhow::Result<usize> {
    let (mut accepted, body) = (0, vec![b'x'; body]);
    let ext = [
        ("a", "rocketmq-timer-proxy-bench"),
        ("b", "bench"),
        ("c", "TBW102"),
        ("d", "8"),
        ("e", "0"),
        ("f", "0"),
        ("g", "1700000000123"),
        ("h", "0"),
        ("i", "WAIT\u{1}true"),
        ("m", "true"),
    ];
    while goes_on() {
        let mut members = Vec::new();
        for member in 0..MEMBERS {
            let number = first * APART + accepted + member;
            let properties = format!(
                "KEYS\u{1}order-4711 user-17\u{2}UNIQ_KEY\u{1}7F0000010A2B63947C6B1A{number:010}\u{2}\
                 WAIT\u{1}true\u{2}TAGS\u{1}created\u{2}TIMER_DELIVER_MS\u{1}{due}"
            );
            put_entry(&mut members, 0, &body, properties.as_bytes())
                .ok_or_else(|| anyhow!("a message body is too large for a batch"))?;
        }
        let batch = Command::request(request::SEND_BATCH_MESSAGE, &ext, members.into());
        let answer = wire.call(&batch)?;
        ensure!(answer.header.code == 0, "a batch was rejected: {answer:?}");
        accepted += MEMBERS;
    }
    Ok(accepted)
}
