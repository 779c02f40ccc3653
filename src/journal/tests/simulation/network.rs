//! The simulated broker with its one queue, and the network in front of it.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{PROXIES, TICK};

const PULL_COUNT: usize = 32;

pub(super) enum Request {
    Append { expected: u64, body: Bytes },
    Pull { offset: u64 },
}

pub(super) enum Response {
    Appended { offset: u64 },
    Pulled { bodies: Vec<Bytes>, is_last: bool },
}

struct Packet<T> {
    id: u64,
    machine: usize,
    arrival: Duration,
    content: T,
}

pub(super) struct Network {
    pub(super) is_reliable: bool,
    /// The number of entries that did not get their expected offset.
    pub(super) misplaced: usize,
    rng: StdRng,
    queue: Vec<Bytes>,
    last_id: u64,
    requests: Vec<Packet<Request>>,
    /// At most one for each machine: the response to its latest request.
    responses: [Option<Packet<Response>>; PROXIES],
    cut_until: [Duration; PROXIES],
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            is_reliable: false,
            misplaced: 0,
            rng: StdRng::seed_from_u64(seed),
            queue: Vec::new(),
            last_id: 0,
            requests: Vec::new(),
            responses: Default::default(),
            cut_until: Default::default(),
        }
    }

    /// Holds the machine's packets back until then.
    pub(super) fn cut(&mut self, machine: usize, until: Duration) {
        self.cut_until[machine] = until;
    }

    /// When a packet arrives. `None` if it is lost.
    fn arrival(&mut self, machine: usize, now: Duration) -> Option<Duration> {
        let ticks = match self.rng.random_range(0..200) {
            _ if self.is_reliable => 0,
            0 => return None,
            1..=3 => self.rng.random_range(0..120),
            _ => self.rng.random_range(0..3),
        };
        Some(now.max(self.cut_until[machine]) + TICK * ticks)
    }

    /// Returns the request's id. It can reach the broker after its sender has given up or died.
    pub(super) fn send(&mut self, machine: usize, content: Request, now: Duration) -> u64 {
        self.last_id += 1;
        if let Some(arrival) = self.arrival(machine, now) {
            self.requests.push(Packet { id: self.last_id, machine, arrival, content });
        }
        self.last_id
    }

    pub(super) fn receive(&mut self, machine: usize, id: u64, now: Duration) -> Option<Response> {
        self.responses[machine].take_if(|it| it.id == id && it.arrival <= now).map(|it| it.content)
    }

    pub(super) fn run_broker(&mut self, now: Duration) {
        while let Some(index) = self.requests.iter().position(|it| it.arrival <= now) {
            let Packet { id, machine, content, .. } = self.requests.swap_remove(index);
            let content = self.handle(content);
            if let Some(arrival) = self.arrival(machine, now)
                && self.responses[machine].as_ref().is_none_or(|it| it.id < id)
            {
                self.responses[machine] = Some(Packet { id, machine, arrival, content });
            }
        }
    }

    fn handle(&mut self, request: Request) -> Response {
        match request {
            Request::Append { expected, body } => {
                let offset = self.queue.len() as u64;
                self.misplaced += usize::from(offset != expected);
                self.queue.push(body);
                Response::Appended { offset }
            }
            Request::Pull { offset } => {
                let rest = &self.queue[offset as usize..];
                let bodies = rest.iter().take(PULL_COUNT).cloned().collect();
                Response::Pulled { bodies, is_last: rest.len() <= PULL_COUNT }
            }
        }
    }
}
