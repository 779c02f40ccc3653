//! The load generator. Sends requests in the Java client's format over blocking connections, either
//! in a closed loop or at a fixed rate.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;

use super::blocking_client::Wire;
use super::ledger::Ledger;
use super::options::Shape;
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::disk::side_by_side;
use crate::remoting::code::request;
use crate::remoting::command::Command;

/// The number of queues in each benchmark topic.
pub(super) const QUEUES: usize = 8;
/// Gives every opaque exactly ten digits, so that it can be overwritten in place.
const FIRST_OPAQUE: usize = 1_000_000_000;
const DUE: &str = "1000000000000";
const NUMBER: &str = "0000000000";

/// The destination and the format of the generated messages.
pub(super) struct Load<'a> {
    pub(super) broker: SocketAddr,
    pub(super) topic: &'a str,
    /// Body size in bytes.
    pub(super) body: usize,
    /// Whether the messages have a delay property.
    pub(super) delayed: bool,
    /// Whether [`Self::run_closed_loop`] uses TLS.
    pub(super) encrypted: bool,
    /// How far the proxy's clock is set ahead of the system clock.
    pub(super) ahead: Duration,
    /// The number in the first message's unique key.
    pub(super) first: usize,
    pub(super) ledger: &'a Ledger,
}

impl Load<'_> {
    /// Keeps `shape` sends in flight until `due` returns `None` or the ledger is full, then waits
    /// for the remaining responses. `due` maps a message number to its due time.
    pub(super) fn closed(
        &self,
        shape: Shape,
        due: impl Fn(usize) -> Option<EpochMs> + Sync,
    ) -> anyhow::Result<()> {
        let open = if self.encrypted { Wire::open_encrypted } else { Wire::open };
        let wires: Vec<_> =
            (0..shape.connections).map(|_| open(self.broker)).collect::<Result<_, _>>()?;
        let due = &due;
        let loops = wires.into_iter().enumerate();
        side_by_side(loops.map(|(first, wire)| move || self.one(wire, first, shape, due))).map(drop)
    }

    /// Sends the messages `first`, `first + shape.connections`, and so on, over one connection.
    fn one(
        &self,
        mut wire: Wire,
        first: usize,
        shape: Shape,
        due: &impl Fn(usize) -> Option<EpochMs>,
    ) -> anyhow::Result<()> {
        let mut sends = Sends::new(self)?;
        let (mut id, mut under_way) = (first, 0);
        let mut batch = Vec::new();
        loop {
            batch.clear();
            while under_way < shape.window
                && id < self.ledger.len()
                && let Some(due) = due(id)
            {
                self.ledger.sent(id, due, self.ledger.now());
                batch.extend_from_slice(sends.make(id, due));
                id += shape.connections;
                under_way += 1;
            }
            if under_way == 0 {
                return Ok(());
            }
            wire.write(&batch)?;
            under_way -= self.answers(&mut wire)?.context("the broker closed a connection")?;
        }
    }

    /// Reads once, records the responses and returns their count, or `None` at end of stream.
    fn answers(&self, wire: &mut Wire) -> anyhow::Result<Option<usize>> {
        if !wire.fill().context("no response from the broker")? {
            return Ok(None);
        }
        let now = self.ledger.now();
        let mut count = 0;
        while let Some(frame) = wire.frame()? {
            let code = integer(frame.header(), b"\"code\":").unwrap_or(-1);
            let opaque =
                integer(frame.header(), b"\"opaque\":").context("a response has no opaque")?;
            self.ledger.answered(
                opaque.saturating_sub(FIRST_OPAQUE as i64) as usize,
                code as i32,
                now,
            );
            count += 1;
        }
        Ok(Some(count))
    }

    /// Sends all messages of the ledger at `rate` per second, each due after `delay` ms. Returns
    /// how late each send was, in nanoseconds, which is the machine's thread wakeup latency.
    pub(super) fn even(
        &self,
        connections: usize,
        rate: usize,
        mut delay: impl FnMut() -> EpochMs,
    ) -> anyhow::Result<Vec<i64>> {
        let mut wires: Vec<_> =
            (0..connections).map(|_| Wire::open(self.broker)).collect::<Result<_, _>>()?;
        let readers: Vec<_> = wires.iter().map(Wire::reader).collect::<Result<_, _>>()?;
        let ended = AtomicBool::new(false);
        thread::scope(|scope| {
            let readers = readers.into_iter().map(|mut wire| {
                let ended = &ended;
                scope.spawn(move || {
                    loop {
                        match self.answers(&mut wire) {
                            Ok(Some(_)) => {}
                            _ if ended.load(Ordering::Acquire) => return Ok(()),
                            Ok(None) => bail!("the broker closed a connection"),
                            Err(error) => return Err(error),
                        }
                    }
                })
            });
            let readers: Vec<_> = readers.collect();
            let sent = self.paced(&mut wires, rate, &mut delay);
            self.await_answers();
            ended.store(true, Ordering::Release);
            wires.iter().for_each(Wire::shut);
            readers.into_iter().try_for_each(joined)?;
            sent
        })
    }

    fn paced(
        &self,
        wires: &mut [Wire],
        rate: usize,
        delay: &mut impl FnMut() -> EpochMs,
    ) -> anyhow::Result<Vec<i64>> {
        let mut sends = Sends::new(self)?;
        let clock = SystemClock::new();
        let mut woken_late = Vec::with_capacity(self.ledger.len());
        let connections = wires.len();
        for id in 0..self.ledger.len() {
            let at = Duration::from_secs_f64(id as f64 / rate as f64);
            thread::sleep(at.saturating_sub(clock.monotonic()));
            woken_late.push(clock.monotonic().saturating_sub(at).as_nanos() as i64);
            let due = clock.wall_ms() + delay();
            self.ledger.sent(id, due, self.ledger.now());
            if let Some(wire) = wires.get_mut(id % connections) {
                wire.write(sends.make(id, due))?;
            }
        }
        Ok(woken_late)
    }

    /// Waits up to 5 s for the remaining responses.
    fn await_answers(&self) {
        let clock = SystemClock::new();
        let answered = || self.ledger.accepted_count() + self.ledger.refused_count();
        while answered() < self.ledger.len() && clock.monotonic() < Duration::from_secs(5) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn joined(thread: thread::ScopedJoinHandle<'_, anyhow::Result<()>>) -> anyhow::Result<()> {
    thread.join().map_err(|_| anyhow!("a load generator thread panicked"))?
}

/// Parses the unsigned integer after `key` in a JSON header that has no whitespace.
pub(super) fn integer(header: &[u8], key: &[u8]) -> Option<i64> {
    let at = memchr::memmem::find(header, key)? + key.len();
    let digits = header.get(at..)?.iter().take_while(|byte| byte.is_ascii_digit());
    Some(digits.fold(0, |number, digit| number * 10 + i64::from(digit - b'0')))
}

/// An encoded send request, and the offsets of the fields that are overwritten per message.
struct Sends {
    frame: Vec<u8>,
    opaque: usize,
    number: usize,
    queue: usize,
    /// `None` for messages without a delay.
    due: Option<usize>,
    body: usize,
    ahead_ms: i64,
    first: usize,
}

impl Sends {
    fn new(load: &Load<'_>) -> anyhow::Result<Self> {
        let mut properties = format!(
            "KEYS\u{1}order-4711 user-17\u{2}UNIQ_KEY\u{1}7F0000010A2B63947C6B1A{NUMBER}\u{2}\
             WAIT\u{1}true\u{2}TAGS\u{1}created"
        );
        if load.delayed {
            // Supported by this proxy and by brokers since 5.0.
            properties.push_str(&format!("\u{2}TIMER_DELIVER_MS\u{1}{DUE}"));
        }
        let queues = QUEUES.to_string();
        let ext = [
            ("a", "rocketmq-timer-proxy-bench"),
            ("b", load.topic),
            ("c", "TBW102"),
            ("d", &queues),
            ("e", "0"),
            ("f", "0"),
            ("g", "1700000000123"),
            ("h", "0"),
            ("i", &properties),
            ("j", "0"),
            ("k", "false"),
            ("m", "false"),
        ];
        let mut command = Command::request(
            request::SEND_MESSAGE_V2,
            &ext,
            Bytes::from(vec![b'x'; load.body.max(8)]),
        );
        command.header.opaque = FIRST_OPAQUE as i32;
        let frame = command.encode().to_vec();
        let find = |needle: &str| memchr::memmem::find(&frame, needle.as_bytes());
        let behind = |needle: &str| find(needle).map(|at| at + needle.len());
        let place = "the send template lacks a placeholder";
        Ok(Self {
            opaque: behind("\"opaque\":").context(place)?,
            number: find(NUMBER).context(place)?,
            queue: behind("\"e\":\"").context(place)?,
            due: find(DUE),
            body: frame.len() - command.body.len(),
            ahead_ms: load.ahead.as_millis() as i64,
            first: load.first,
            frame,
        })
    }

    /// Returns the frame for message `id`. The id is also written to the start of the body.
    fn make(&mut self, id: usize, due_ms: EpochMs) -> &[u8] {
        put(&mut self.frame[self.opaque..][..10], FIRST_OPAQUE + id);
        put(&mut self.frame[self.number..][..NUMBER.len()], self.first + id);
        put(&mut self.frame[self.queue..][..1], id % QUEUES);
        if let Some(due) = self.due {
            put(&mut self.frame[due..][..DUE.len()], (due_ms + self.ahead_ms) as usize);
        }
        self.frame[self.body..][..8].copy_from_slice(&(id as u64).to_be_bytes());
        &self.frame
    }
}

fn put(digits: &mut [u8], mut number: usize) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// Reads the message number that [`SendTemplate::render`] wrote to a body.
pub(super) fn number_in(body: &[u8]) -> Option<usize> {
    body.first_chunk().and_then(|id| usize::try_from(u64::from_be_bytes(*id)).ok())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::remoting::frame::Frame;

    #[test]
    fn a_send_says_its_number_its_queue_and_its_time() {
        let load = Load {
            broker: SocketAddr::from(([127, 0, 0, 1], 1)),
            topic: "t",
            body: 100,
            delayed: true,
            encrypted: false,
            ahead: Duration::from_millis(5),
            first: 1_000_000,
            ledger: &Ledger::new(0),
        };
        let mut sends = Sends::new(&load).unwrap();
        let mut bytes = BytesMut::from(sends.make(4_711, 1_700_000_000_000));
        let frame = Frame::take(&mut bytes).unwrap().unwrap();
        let send = Command::decode(&frame).unwrap();
        assert_eq!(send.header.opaque, 1_000_004_711);
        assert_eq!(send.header.ext.get("e").unwrap(), "7");
        let properties = String::from_utf8(send.header.ext.get("i").unwrap().to_vec()).unwrap();
        assert!(properties.ends_with("TIMER_DELIVER_MS\u{1}1700000000005"), "{properties}");
        assert!(properties.contains("7C6B1A0001004711\u{2}"), "{properties}");
        assert_eq!(number_in(&send.body), Some(4_711));
        assert_eq!(send.body.len(), 100);
    }
}
