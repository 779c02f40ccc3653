//! A simulated proxy. The codec, the view, the outbox and the owner state are the real ones. The
//! decisions between them model those of `worker/`, which needs a broker and a store.

use std::collections::HashSet;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::network::{Network, Request, Response};
use super::{Defect, LEASE};
use crate::journal::coverage::Coverage;
use crate::journal::entry::{Entry, EntryCodec, ValidEntry, digest};
use crate::journal::header::{EntryHeader, EntryKind};
use crate::journal::keys::{Keyring, PLAINTEXT};
use crate::journal::outbox::{Acknowledgment, Batch, Confirmation, Mode, Outbox};
use crate::journal::owner_state::{OwnerState, ProcessRecord};
use crate::journal::record::{Record, put_hold};
use crate::journal::tests::{codec, decode, hold};
use crate::journal::view::{QueueView, takeover_timeout};
use crate::store::{Hold, Lsn, MessageKey, StoredRecord, TimerId};

/// The name in the queue's topic.
const JOURNAL: &str = "proxy-0";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const JOURNAL_WAIT: Duration = Duration::from_secs(3);

/// What survives a crash.
#[derive(Clone)]
pub(super) struct Directory {
    name: String,
    /// The accepted messages, by log position.
    log: Vec<Hold>,
    /// The accepted and the loaded messages, since the queue was last given up.
    pub(super) messages: HashSet<MessageKey>,
    state: Option<OwnerState>,
}

impl Directory {
    pub(super) fn empty(machine: usize) -> Self {
        let name = format!("proxy-{machine}");
        Self { name, log: Vec::new(), messages: HashSet::new(), state: None }
    }
}

struct InFlight {
    id: u64,
    sent: Duration,
    /// For an append: the entry, and the last change in it.
    entry: Option<(ValidEntry, u64)>,
}

pub(super) struct Proxy {
    pub(super) machine: usize,
    pub(super) process: ProcessRecord,
    pub(super) directory: Directory,
    /// The messages whose producers got a success.
    pub(super) acknowledged: Receiver<MessageKey>,
    producers: Sender<MessageKey>,
    defect: Option<Defect>,
    rng: StdRng,
    /// The clock's rate, in percent.
    rate: u32,
    suspended_until: Duration,
    codec: EntryCodec,
    keys: Keyring,
    view: QueueView,
    outbox: Outbox,
    copies: HashSet<MessageKey>,
    in_flight: Option<InFlight>,
    /// When the next append is due at the latest. `None` while the proxy reads the queue.
    next_append: Option<Duration>,
    is_releasing: bool,
    must_wait: bool,
}

impl Proxy {
    pub(super) fn start(
        machine: usize,
        mut directory: Directory,
        defect: Option<Defect>,
        now: Duration,
        rng: &mut StdRng,
    ) -> Self {
        let (log_end, rate) = (directory.log.len() as u64, rng.random_range(95..=105));
        let mut outbox = Outbox::new(Mode::Local);
        outbox.set_recovered_end(log_end);
        if let Some(state) = &mut directory.state {
            state.processes.iter_mut().for_each(|it| it.log_end = it.log_end.or(Some(log_end)));
            outbox.set_mode(Mode::Journaled);
        }
        let last = directory.state.as_ref().map(|state| state.last.clone());
        let next = last.as_ref().map_or(0, |last| last.offset + 1);
        let (producers, acknowledged) = channel();
        Self {
            machine,
            process: ProcessRecord {
                id: rng.random(),
                log_end: None,
                lock: Some(machine.to_string()),
            },
            directory,
            acknowledged,
            producers,
            defect,
            rng: StdRng::seed_from_u64(rng.random()),
            rate,
            suspended_until: now,
            codec: codec(),
            keys: Keyring::default(),
            view: QueueView::at(next, last, now * rate / 100),
            outbox,
            copies: HashSet::new(),
            in_flight: None,
            next_append: None,
            is_releasing: false,
            must_wait: false,
        }
    }

    /// The proxy's own clock, which keeps running during a suspend.
    fn clock(&self, now: Duration) -> Duration {
        now * self.rate / 100
    }

    /// A suspended proxy counts too, because it can wake up at any time.
    pub(super) fn has_lease(&self, now: Duration) -> bool {
        self.outbox.expiry().is_some_and(|expiry| self.clock(now) < expiry)
    }

    pub(super) fn suspend(&mut self, until: Duration) {
        self.suspended_until = until;
    }

    pub(super) fn release(&mut self) {
        self.is_releasing = self.next_append.is_some();
    }

    /// Stores a producer's message, and responds once the outbox confirms it.
    pub(super) fn accept(&mut self, number: u64, now: Duration) {
        if now < self.suspended_until {
            return;
        }
        let (lsn, hold) = (self.directory.log.len() as u64, hold(number));
        let (key, producers) = (MessageKey::of(TimerId(lsn), &hold), self.producers.clone());
        self.outbox.add_stored(&[StoredRecord { lsn: Lsn(lsn), id: TimerId(lsn), hold: &hold }]);
        self.directory.log.push(hold);
        self.directory.messages.insert(key);
        let respond = move |confirmation| {
            if confirmation == Confirmation::Replicated {
                producers.send(key).unwrap();
            }
        };
        self.outbox.wait_for(lsn, self.clock(now) + JOURNAL_WAIT, Box::new(respond));
    }

    pub(super) fn step(&mut self, network: &mut Network, now: Duration) {
        if now < self.suspended_until {
            return;
        }
        let clock = self.clock(now);
        self.outbox.expire_waiters(clock);
        if let Some(request) = self.in_flight.take() {
            match network.receive(self.machine, request.id, now) {
                Some(Response::Appended { offset }) => self.on_appended(request, offset, clock),
                Some(Response::Pulled { bodies, is_last }) => {
                    self.on_pulled(&bodies, is_last, clock)
                }
                None if clock >= request.sent + REQUEST_TIMEOUT => self.reconnect(clock),
                None => {
                    self.in_flight = Some(request);
                    return;
                }
            }
        }
        let (request, entry) = match self.next_append {
            None => (Request::Pull { offset: self.view.next }, None),
            Some(due) if clock < due && self.outbox.is_empty() => return,
            Some(_) => {
                let (header, batch) = self.next_entry();
                let (request, entry) = self.seal(header, &batch.records);
                (request, Some((entry, batch.last_number)))
            }
        };
        let id = network.send(self.machine, request, now);
        self.in_flight = Some(InFlight { id, sent: clock, entry });
    }

    fn reconnect(&mut self, clock: Duration) {
        self.outbox.revoke_lease();
        self.view.restart_timeout(clock);
        (self.next_append, self.is_releasing) = (None, false);
    }

    fn on_pulled(&mut self, bodies: &[Bytes], is_last: bool, clock: Duration) {
        for body in bodies {
            let entry = self.codec.open(self.view.next, body, &self.keys);
            if let (Entry::Valid(entry), Some(state)) = (&entry, &self.directory.state)
                && state.writer_of(&entry.header).is_none()
            {
                return self.give_up(clock);
            }
            let Some(observed) = self.view.observe(entry, clock) else { continue };
            assert!(!observed.follows_gap || self.defect.is_some(), "the queue has no gaps");
            for record in decode(observed.records).unwrap() {
                if let Record::Hold(key, _) = record {
                    self.copies.insert(key);
                }
            }
        }
        if is_last && (self.is_abandoned(clock) || self.may_skip_timeout()) {
            self.directory.state.iter_mut().for_each(|state| state.add_process(&self.process));
            self.next_append = Some(clock);
        }
    }

    fn give_up(&mut self, clock: Duration) {
        self.outbox.set_mode(Mode::Local);
        self.directory.messages.clear();
        self.copies.clear();
        (self.directory.state, self.must_wait, self.is_releasing) = (None, false, false);
        self.view = QueueView::at(0, None, clock);
    }

    fn is_abandoned(&self, clock: Duration) -> bool {
        match self.defect {
            _ if self.view.last.is_none() => false,
            Some(Defect::ShortTakeoverTimeout) => {
                self.view.silent_for(clock) >= takeover_timeout(LEASE) / 2
            }
            _ => self.view.is_abandoned(LEASE, clock),
        }
    }

    /// Whether the last writer is known to have no lease, or is this process.
    fn may_skip_timeout(&self) -> bool {
        let is_own_queue = self.directory.name == JOURNAL;
        let Some(header) = self.view.header() else { return is_own_queue };
        let (is_own_entry, is_released) =
            (header.process == self.process.id, header.kind == EntryKind::Release);
        let Some(state) = &self.directory.state else {
            return is_own_entry || (is_released && is_own_queue);
        };
        let has_ended = state.writer_of(header).is_some_and(|it| it.lock == self.process.lock)
            || self.defect == Some(Defect::IgnoresClones);
        (is_own_entry || is_released || has_ended) && !self.must_wait
    }

    /// A claim, a release, a catch-up from the log, or the outbox's changes.
    fn next_entry(&mut self) -> (EntryHeader, Batch) {
        let mut header = self.view.header().cloned().unwrap_or_default();
        if self.directory.state.is_none() {
            let coverage = Coverage::starting_at(self.outbox.stored_end());
            return (header.claimed_by(self.rng.random(), coverage), Batch::default());
        } else if self.is_releasing {
            self.outbox.revoke_lease();
            return (EntryHeader { kind: EntryKind::Release, ..header }, Batch::default());
        }
        let batch = self.outbox.batch(header.coverage.end, usize::MAX).unwrap_or_else(|| {
            let mut batch = Batch { end: self.outbox.buffered_from(), ..Batch::default() };
            for lsn in header.coverage.end..batch.end {
                let hold = &self.directory.log[lsn as usize];
                put_hold(&mut batch.records, MessageKey::of(TimerId(lsn), hold), hold);
            }
            batch
        });
        (header.kind, header.coverage.end) = (EntryKind::Data, batch.end);
        (header, batch)
    }

    fn seal(&mut self, header: EntryHeader, records: &[u8]) -> (Request, ValidEntry) {
        let header = EntryHeader {
            sequence: self.view.header().map_or(0, |last| last.sequence + 1),
            process: self.process.id,
            lease_ms: LEASE.as_millis() as u32,
            writer: self.directory.name.clone(),
            is_last_part: true,
            ..header
        };
        let (expected, key) = (self.view.next, self.keys.current());
        let body = self.codec.seal(expected, (&header, records), &key, &mut self.rng).unwrap();
        let entry =
            ValidEntry { key_id: PLAINTEXT, digest: digest(&body), header, records: Bytes::new() };
        (Request::Append { expected, body }, entry)
    }

    fn on_appended(&mut self, request: InFlight, offset: u64, clock: Duration) {
        if offset != self.view.next && self.defect != Some(Defect::AcceptsMisplacedEntries) {
            // The lease continues while the proxy reads what came first.
            self.next_append = None;
            return;
        }
        let (entry, last_number) = request.entry.unwrap();
        let (coverage, is_release) =
            (entry.header.coverage, entry.header.kind == EntryKind::Release);
        self.view.observe(Entry::Valid(Box::new(entry)), clock);
        let last = self.view.last.clone().unwrap();
        let Some(state) = &mut self.directory.state else {
            self.directory.messages.extend(self.copies.drain());
            self.directory.state = Some(OwnerState {
                proxy: self.directory.name.clone(),
                journal: JOURNAL.to_owned(),
                broker: "broker-a".to_owned(),
                processes: vec![self.process.clone()],
                last,
                is_loaded: true,
                needs_reset: false,
            });
            return self.outbox.set_mode(Mode::Journaled);
        };
        // The saved position lags behind.
        if self.rng.random_ratio(1, 4) {
            state.last = last;
        }
        let start =
            if self.defect == Some(Defect::LeaseFromResponse) { clock } else { request.sent };
        let lease = (!is_release).then_some(start + LEASE);
        self.outbox.confirm(&Acknowledgment { coverage, last_number, code: Some(0), lease });
        self.next_append = (!is_release).then_some(request.sent + LEASE / 5);
        self.must_wait = is_release;
        self.is_releasing &= !is_release;
    }
}
