//! The load generator. Sends requests in the Java client's format over blocking connections, either
//! in a closed loop or at a fixed rate.

mod send_templates;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};

pub(super) use self::send_templates::{SendTemplates, java_request, write_digits};
use super::blocking_client::BlockingConn;
use super::ledger::TimingLedger;
use super::options::Shape;
use super::traffic::Traffic;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::disk::run_parallel;

/// The number of queues in each benchmark topic.
pub(super) const QUEUES: usize = 8;
/// Gives every opaque exactly ten digits, so that it can be overwritten in place.
pub(super) const FIRST_OPAQUE: usize = 1_000_000_000;
/// A unique key is this prefix and a ten-digit message number.
const UNIQUE_KEY_PREFIX: &str = "7F0000010A2B63947C6B1A";

/// The destination and the format of the generated messages.
pub(super) struct Workload<'a> {
    pub(super) broker: SocketAddr,
    pub(super) topic: &'a str,
    /// Body size in bytes.
    pub(super) body_size: usize,
    /// Whether the messages have a delay property.
    pub(super) delayed: bool,
    /// Whether [`Self::run_closed_loop`] uses TLS.
    pub(super) encrypted: bool,
    /// How far the proxy's clock is set ahead of the system clock.
    pub(super) clock_offset: Duration,
    /// The number in the first message's unique key.
    pub(super) first_number: usize,
    pub(super) traffic: Traffic,
    /// A second topic, which gets a few of the messages.
    pub(super) other_topic: Option<&'a str>,
    pub(super) ledger: Arc<TimingLedger>,
}

impl<'a> Workload<'a> {
    /// Uniform delayed messages over plain TCP, with a new ledger for `count` of them.
    pub(super) fn delayed(
        broker: SocketAddr,
        topic: &'a str,
        body_size: usize,
        count: usize,
    ) -> Self {
        Self {
            broker,
            topic,
            body_size,
            delayed: true,
            encrypted: false,
            clock_offset: Duration::ZERO,
            first_number: 0,
            traffic: Traffic::Uniform,
            other_topic: None,
            ledger: Arc::new(TimingLedger::new(count)),
        }
    }

    /// Keeps `shape` sends in flight until `due` returns `None` or the ledger is full, then waits
    /// for the remaining responses. `due` maps a message number to its due time.
    pub(super) fn run_closed_loop(
        &self,
        shape: Shape,
        due: impl Fn(usize) -> Option<EpochMs> + Sync,
    ) -> anyhow::Result<()> {
        let open = if self.encrypted { BlockingConn::open_tls } else { BlockingConn::open };
        let conns: Vec<_> =
            (0..shape.connections).map(|_| open(self.broker)).collect::<Result<_, _>>()?;
        let due = &due;
        let loops = conns.into_iter().enumerate();
        run_parallel(
            loops.map(|(first, conn)| move || self.run_connection(conn, first, shape, due)),
        )
        .map(drop)
    }

    /// Like [`Self::run_closed_loop`], for at most `time`. Returns the accepted sends per second.
    pub(super) fn run_for(
        &self,
        time: Duration,
        shape: Shape,
        due: impl Fn(usize) -> EpochMs + Sync,
    ) -> anyhow::Result<f64> {
        let clock = SystemClock::new();
        self.run_closed_loop(shape, |id| (clock.monotonic() < time).then(|| due(id)))?;
        Ok(self.ledger.accepted_count() as f64 / clock.monotonic().as_secs_f64())
    }

    /// Sends the messages `first`, `first + shape.connections`, and so on, over one connection.
    fn run_connection(
        &self,
        mut conn: BlockingConn,
        first: usize,
        shape: Shape,
        due: &impl Fn(usize) -> Option<EpochMs>,
    ) -> anyhow::Result<()> {
        let mut template = SendTemplates::new(self)?;
        let (mut id, mut in_flight) = (first, 0);
        let mut batch = Vec::new();
        loop {
            batch.clear();
            while in_flight < shape.window
                && id < self.ledger.len()
                && let Some(due) = due(id)
            {
                self.ledger.record_send(id, due, self.ledger.now());
                batch.extend_from_slice(template.render(id, due));
                id += shape.connections;
                in_flight += 1;
            }
            if in_flight == 0 {
                return Ok(());
            }
            conn.write(&batch)?;
            in_flight -= self.read_responses(&mut conn)?;
        }
    }

    /// Reads once, records the responses and returns their count.
    fn read_responses(&self, conn: &mut BlockingConn) -> anyhow::Result<usize> {
        let is_open = conn.fill().context("no response from the broker")?;
        ensure!(is_open, "the broker closed a connection");
        let now = self.ledger.now();
        let mut count = 0;
        while let Some(frame) = conn.next_frame()? {
            let code = json_integer(frame.header(), b"\"code\":").unwrap_or(-1);
            let opaque =
                json_integer(frame.header(), b"\"opaque\":").context("a response has no opaque")?;
            let id = opaque.saturating_sub(FIRST_OPAQUE as i64) as usize;
            self.ledger.record_response(id, code as i32, now);
            count += 1;
        }
        Ok(count)
    }

    /// Sends all messages of the ledger at `rate` per second, each due after `delay` ms. Returns
    /// how late each send was, in nanoseconds, which is the machine's thread wakeup latency.
    pub(super) fn run_fixed_rate(
        &self,
        connections: usize,
        rate: usize,
        mut delay: impl FnMut() -> EpochMs,
    ) -> anyhow::Result<Vec<i64>> {
        let mut template = SendTemplates::new(self)?;
        let mut wakeup_latencies = Vec::with_capacity(self.ledger.len());
        self.run_open_loop(std::iter::repeat_n(self.broker, connections), |conns| {
            let clock = SystemClock::new();
            for id in 0..self.ledger.len() {
                let at = Duration::from_secs_f64(id as f64 / rate as f64);
                thread::sleep(at.saturating_sub(clock.monotonic()));
                wakeup_latencies.push(clock.monotonic().saturating_sub(at).as_nanos() as i64);
                let due = clock.wall_ms() + delay();
                self.ledger.record_send(id, due, self.ledger.now());
                conns[id % connections].write(template.render(id, due))?;
            }
            Ok(wakeup_latencies.len())
        })?;
        Ok(wakeup_latencies)
    }

    /// Records the responses on other threads while `send` runs. It returns its number of requests.
    pub(super) fn run_open_loop(
        &self,
        addresses: impl Iterator<Item = SocketAddr>,
        send: impl FnOnce(&mut [BlockingConn]) -> anyhow::Result<usize>,
    ) -> anyhow::Result<()> {
        let mut conns: Vec<_> = addresses.map(BlockingConn::open).collect::<Result<_, _>>()?;
        let readers: Vec<_> =
            conns.iter().map(BlockingConn::clone_reader).collect::<Result<_, _>>()?;
        let stopped = AtomicBool::new(false);
        let read = &|mut conn: BlockingConn| loop {
            if let Err(error) = self.read_responses(&mut conn) {
                return if stopped.load(Ordering::Acquire) { Ok(()) } else { Err(error) };
            }
        };
        thread::scope(|scope| {
            let readers = readers.into_iter().map(|conn| move || read(conn));
            let reading = scope.spawn(move || run_parallel(readers));
            let sent = send(&mut conns).map(|requests| self.await_responses(requests));
            stopped.store(true, Ordering::Release);
            conns.iter().for_each(BlockingConn::shutdown);
            reading.join().map_err(|_| anyhow!("a load generator thread panicked"))??;
            sent
        })
    }

    /// Waits up to 5 s for the remaining responses.
    fn await_responses(&self, requests: usize) {
        let clock = SystemClock::new();
        let responses = || self.ledger.accepted_count() + self.ledger.rejected_count();
        while responses() < requests && clock.monotonic() < Duration::from_secs(5) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

/// The message number of the first generated unique key in `text`.
pub(super) fn number_in_unique_key(text: &[u8]) -> Option<usize> {
    json_integer(text, UNIQUE_KEY_PREFIX.as_bytes())?.try_into().ok()
}

/// Parses the unsigned integer after `key` in a JSON header that has no whitespace.
pub(super) fn json_integer(header: &[u8], key: &[u8]) -> Option<i64> {
    let at = memchr::memmem::find(header, key)? + key.len();
    let digits = header.get(at..)?.iter().take_while(|byte| byte.is_ascii_digit());
    Some(digits.fold(0, |number, digit| number * 10 + i64::from(digit - b'0')))
}

/// The unique key of the message with this number.
pub(super) fn unique_key(number: usize) -> String {
    format!("{UNIQUE_KEY_PREFIX}{number:010}")
}
