//! The generator: sends as a Java client writes them, over blocking connections, as many as are
//! answered or at an even rate.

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

/// Queues of every topic that is sent to.
pub(super) const QUEUES: usize = 8;
/// So that every opaque has ten digits.
const FIRST_OPAQUE: usize = 1_000_000_000;
/// Stands where the due time will.
const DUE: &str = "1000000000000";
/// Stands where the number of the message will.
const NUMBER: &str = "0000000000";

/// Where messages go, and what they look like.
pub(super) struct Load<'a> {
    pub(super) broker: SocketAddr,
    pub(super) topic: &'a str,
    /// Bytes of a body.
    pub(super) body: usize,
    /// Whether messages ask for a delay.
    pub(super) delayed: bool,
    /// Whether [`Load::closed`] encrypts.
    pub(super) encrypted: bool,
    /// How far the clock of whoever holds the messages is ahead of ours.
    pub(super) ahead: Duration,
    /// Keys begin with this number.
    pub(super) first: usize,
    pub(super) ledger: &'a Ledger,
}

impl Load<'_> {
    /// Sends what `due` gives a time for, as many at once as `shape` says, until it gives none and all
    /// are answered.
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

    /// Sends number `first` and every so many-th behind it over one connection.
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

    /// Notes the answers of one read; `None` at the end of the connection.
    fn answers(&self, wire: &mut Wire) -> anyhow::Result<Option<usize>> {
        if !wire.fill().context("no answer came")? {
            return Ok(None);
        }
        let now = self.ledger.now();
        let mut answers = 0;
        while let Some(frame) = wire.frame()? {
            let code = integer(frame.header(), b"\"code\":").unwrap_or(-1);
            let opaque = integer(frame.header(), b"\"opaque\":").context("an answer to nothing")?;
            self.ledger.answered(
                opaque.saturating_sub(FIRST_OPAQUE as i64) as usize,
                code as i32,
                now,
            );
            answers += 1;
        }
        Ok(Some(answers))
    }

    /// Sends all messages of the ledger, `rate` a second, each due `delay` later. Answers how late each
    /// send was: what any thread of this machine pays for waking up meanwhile, in nanoseconds.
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

    /// Returns when every send was answered, or when no answer can be expected any more.
    fn await_answers(&self) {
        let clock = SystemClock::new();
        let answered = || self.ledger.accepted_count() + self.ledger.refused_count();
        while answered() < self.ledger.len() && clock.monotonic() < Duration::from_secs(5) {
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn joined(thread: thread::ScopedJoinHandle<'_, anyhow::Result<()>>) -> anyhow::Result<()> {
    thread.join().map_err(|_| anyhow!("a thread of the generator panicked"))?
}

/// The number behind `key` in a JSON header as brokers write it.
pub(super) fn integer(header: &[u8], key: &[u8]) -> Option<i64> {
    let at = memchr::memmem::find(header, key)? + key.len();
    let digits = header.get(at..)?.iter().take_while(|byte| byte.is_ascii_digit());
    Some(digits.fold(0, |number, digit| number * 10 + i64::from(digit - b'0')))
}

/// Makes sends by changing digits in one that is complete.
struct Sends {
    frame: Vec<u8>,
    opaque: usize,
    number: usize,
    queue: usize,
    /// Where the due time stands, if there is one.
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
            // Known to this proxy and to brokers from 5.0 on.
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
        let place = "the template of a send has no such place";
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

    /// Message `id`, which also stands in its body.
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

/// The number that [`Sends::make`] wrote into a body.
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
