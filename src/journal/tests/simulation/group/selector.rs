//! An operator who previews a selection and confirms its cancel a while later, again and again.
//! Meanwhile the run's event happens, and an application sends and reschedules matching messages.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::network::{Network, NewMessage};
use super::selections::Preview;
use crate::journal::tests::simulation::world::{BROKERS, TICK, World};

/// So many messages are sent at once when a selection begins.
const FIRST_MESSAGES: usize = 4;
const TICKS_PER_SEND: u32 = 40;
const TICKS_PER_RESCHEDULE: u32 = 25;
/// Longer than most events.
const MAX_TICKS_BEFORE_CONFIRM: u32 = 500;
const TICKS_BETWEEN_REQUESTS: u32 = 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

enum Phase {
    /// The next step sends the first messages of a new selection.
    New,
    BeforePreview,
    /// With the messages that had code 0 when the preview began.
    Previewing(oneshot::Receiver<Option<Preview>>, Vec<usize>),
    Previewed(Preview),
    Confirming(oneshot::Receiver<bool>, Preview),
    Finished,
}

pub(super) struct Selector {
    rng: StdRng,
    /// Each selection has its own key, so that no later cancel hides a message that has escaped.
    number: usize,
    phase: Phase,
    /// When the current wait ends, or the current request times out.
    until: Duration,
    sends: Vec<(usize, oneshot::Receiver<bool>)>,
    acknowledged: Vec<usize>,
    is_ending: bool,
}

impl Selector {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            number: 0,
            phase: Phase::New,
            until: Duration::ZERO,
            sends: Vec::new(),
            acknowledged: Vec::new(),
            is_ending: false,
        }
    }

    /// Confirms the open preview at once, and finishes with the next confirmed cancel.
    pub(super) fn end(&mut self) {
        self.is_ending = true;
        if matches!(self.phase, Phase::Previewed(_)) {
            self.until = Duration::ZERO;
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.phase, Phase::Finished)
    }

    fn key(&self) -> String {
        format!("selection-{}", self.number)
    }

    pub(super) fn step(&mut self, world: &World, network: &Network) {
        let Some(&machine) = network.machines_for_clients(world).choose(&mut self.rng) else {
            return;
        };
        for (index, mut response) in std::mem::take(&mut self.sends) {
            match response.try_recv() {
                Ok(true) => {
                    world.shared.ledger.lock().confirm_send(index);
                    self.acknowledged.push(index);
                }
                Ok(false) | Err(TryRecvError::Closed) => {}
                Err(TryRecvError::Empty) => self.sends.push((index, response)),
            }
        }
        if !self.is_ending && self.rng.random_ratio(1, TICKS_PER_SEND) {
            self.send(world, network, machine);
        }
        if !self.is_ending && self.rng.random_ratio(1, TICKS_PER_RESCHEDULE) {
            network.reschedule(machine, self.key(), self.rng.random_range(2_000..8_000));
        }
        let phase = std::mem::replace(&mut self.phase, Phase::Finished);
        self.phase = self.advance(phase, world, network, machine);
    }

    fn send(&mut self, world: &World, network: &Network, machine: usize) {
        let broker = *BROKERS.choose(&mut self.rng).unwrap();
        let delay_ms = self.rng.random_range(1_000..9_000);
        let message = NewMessage { key: self.key(), broker, delay_ms, is_named: false };
        self.sends.push(network.send(world, machine, message));
    }

    fn advance(&mut self, phase: Phase, world: &World, network: &Network, machine: usize) -> Phase {
        let now = world.now();
        let is_due = now >= self.until;
        match phase {
            Phase::New => {
                for _ in 0..FIRST_MESSAGES {
                    self.send(world, network, machine);
                }
                self.pause(now, Phase::BeforePreview)
            }
            Phase::BeforePreview if is_due => {
                self.until = now + RESPONSE_TIMEOUT;
                Phase::Previewing(network.preview(machine, self.key()), self.acknowledged.clone())
            }
            Phase::Previewing(mut response, earlier) => match response.try_recv() {
                Ok(Some(mut preview)) => {
                    preview.messages.extend(earlier);
                    preview.first_later = world.shared.ledger.lock().messages.len();
                    let max_ticks = if self.is_ending { 0 } else { MAX_TICKS_BEFORE_CONFIRM };
                    self.until = now + TICK * self.rng.random_range(0..=max_ticks);
                    Phase::Previewed(preview)
                }
                Err(TryRecvError::Empty) if !is_due => Phase::Previewing(response, earlier),
                _ => self.pause(now, Phase::BeforePreview),
            },
            Phase::Previewed(preview) if is_due => {
                self.until = now + RESPONSE_TIMEOUT;
                Phase::Confirming(network.confirm(machine, preview.clone()), preview)
            }
            Phase::Confirming(mut response, preview) => match response.try_recv() {
                Ok(true) => self.complete(world, &preview),
                Err(TryRecvError::Empty) if !is_due => Phase::Confirming(response, preview),
                // An ended token must stay so, however often it is tried.
                _ if self.rng.random() => self.pause(now, Phase::Previewed(preview)),
                _ => self.pause(now, Phase::BeforePreview),
            },
            waiting => waiting,
        }
    }

    fn pause(&mut self, now: Duration, next: Phase) -> Phase {
        self.until = now + TICK * TICKS_BETWEEN_REQUESTS;
        next
    }

    fn complete(&mut self, world: &World, preview: &Preview) -> Phase {
        tracing::debug!(messages = ?preview.messages, "selection cancelled");
        let mut ledger = world.shared.ledger.lock();
        for index in &preview.messages {
            ledger.messages[*index].is_covered = true;
        }
        self.number += 1;
        self.sends.clear();
        self.acknowledged.clear();
        if self.is_ending { Phase::Finished } else { Phase::New }
    }
}
