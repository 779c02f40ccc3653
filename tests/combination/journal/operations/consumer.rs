//! Reads the topic from every broker all the time, because events delete messages and brokers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::Duration;

use crate::client::{CLIENT_TIMEOUT, Client, Transactions};
use crate::journal::TOPIC;
use crate::scenario::QUEUES;
use crate::stock::pull_request;
use crate::wire::{Record, response};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Consumer(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// By the name that the broker had at first.
    sources: BTreeMap<String, Source>,
    records: Vec<Record>,
}

/// The replicas of one broker, which have the same offsets.
#[derive(Default)]
struct Source {
    replicas: Vec<(String, Option<Client>)>,
    offsets: [usize; QUEUES as usize],
}

impl Consumer {
    /// It runs until it is dropped.
    pub(super) fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let weak = Arc::downgrade(&state);
        spawn(move || {
            while let Some(state) = weak.upgrade() {
                state.lock().unwrap().poll();
                sleep(POLL_INTERVAL);
            }
        });
        Self(state)
    }

    pub(super) fn subscribe(&self, broker: &str, address: String) {
        let sources = &mut self.0.lock().unwrap().sources;
        sources.entry(broker.to_owned()).or_default().replicas.push((address, None));
    }

    /// Reads what is left, because another server may get the broker's port.
    pub(super) fn unsubscribe(&self, broker: &str) {
        let mut state = self.0.lock().unwrap();
        state.poll();
        state.sources.remove(broker);
    }

    /// Runs `delete_topic` after a last read. A new topic starts at offset 0.
    pub(super) fn rewind_after(&self, delete_topic: impl FnOnce()) {
        let mut state = self.0.lock().unwrap();
        state.poll();
        delete_topic();
        state.sources.values_mut().for_each(|source| source.offsets.fill(0));
    }

    /// Adds what was delivered in another cluster.
    pub(super) fn inherit(&self, records: Vec<Record>) {
        self.0.lock().unwrap().records.extend(records);
    }

    /// Everything that the brokers have stored, in the order of the store times.
    pub(super) fn records(&self) -> Vec<Record> {
        let mut state = self.0.lock().unwrap();
        state.poll();
        state.records.sort_by_key(|record| record.stored_ms);
        state.records.clone()
    }
}

impl State {
    fn poll(&mut self) {
        for Source { replicas, offsets } in self.sources.values_mut() {
            for (address, client) in replicas {
                if !client.as_ref().is_some_and(Client::is_open) {
                    *client = Client::connect(address, Transactions::default());
                }
                let Some(client) = client else { continue };
                for (queue, offset) in (0..).zip(offsets.iter_mut()) {
                    while let Some(records) = pull(client, queue, *offset) {
                        *offset += records.len();
                        self.records.extend(records);
                    }
                }
            }
        }
    }
}

fn pull(client: &mut Client, queue: i32, offset: usize) -> Option<Vec<Record>> {
    let pulled = client.call(pull_request(TOPIC, queue, offset), CLIENT_TIMEOUT)?;
    (pulled.code == response::OK).then(|| Record::decode_all(pulled.body))
}
