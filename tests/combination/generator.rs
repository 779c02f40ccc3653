//! Generates a scenario from a seed.
//!
//! Each seed enables only a random subset of the actions (swarm testing). A few actions that meet
//! repeatedly reach deeper states than all of them used once.

pub(crate) mod series;
pub(crate) mod store;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::accounts::{Account, Sender};
use crate::scenario::{
    AclMode, Caller, Decision, Fault, HOUR, Header, Kind, MARKERS, Message, MessageId, Property,
    QUEUES, Release, Scenario, Send, Setup, Step, Topic, Via,
};
use crate::wire::{request, response};

const ACTIONS_PER_SCENARIO: usize = 40;

type Action = fn(&mut Generator);

/// Each action, the probability that a seed enables it, and its weight if so.
const ACTIONS: &[(Action, f64, u32)] = &[
    (|generator| generator.send(Kind::Single), 1.0, 8),
    (|generator| generator.send(Kind::Batch), 0.7, 6),
    (|generator| generator.send(Kind::Half), 0.7, 12),
    (Generator::end_transaction, 1.0, 3),
    (Generator::foreign_commit, 0.5, 2),
    (Generator::client_request, 0.6, 8),
    (Generator::operator_request, 0.6, 4),
    (Generator::resend, 0.3, 1),
    (Generator::idle, 0.7, 2),
    (Generator::inject, 0.5, 3),
    (Generator::kill, 0.35, 2),
    (Generator::break_index, 0.12, 1),
    (Generator::change_secret, 0.4, 1),
    (|generator| generator.push(Step::ReplaceBroker), 0.3, 4),
    (|generator| generator.push(Step::ExhaustCheckBacks), 0.4, 2),
];

/// The requests that one fault applies to.
const FAULT_TARGETS: &[&[i32]] = &[
    request::ALL_SENDS,
    request::ALL_SENDS,
    &[request::SEND_BATCH],
    &[request::CONFIG],
    &[request::RUNTIME_INFO],
    &[request::CONFIG, request::RUNTIME_INFO],
    &[request::VIEW],
    &[request::END_TRANSACTION],
    &[request::VIEW, request::END_TRANSACTION],
    &[request::QUERY, request::PULL],
    &[request::ROUTE],
    &[request::CLUSTER_INFO, request::KV_LIST],
];

struct Generator {
    rng: StdRng,
    scenario: Scenario,
    /// Delayed messages that later steps can refer to.
    targets: Vec<Target>,
    open_halves: Vec<MessageId>,
    partner_retired: bool,
    /// Steps that end a fault, each with the number of actions left before it.
    recoveries: Vec<(usize, Step)>,
}

#[derive(Clone, Copy)]
struct Target {
    id: MessageId,
    kind: Kind,
    topic: Topic,
    delay_ms: i64,
}

pub(crate) fn generate(seed: u64) -> Scenario {
    let mut rng = StdRng::seed_from_u64(seed);
    let scenario = Scenario::new(format!("seed-{seed}"), setup(&mut rng));
    let enabled: Vec<_> =
        ACTIONS.iter().filter(|(_, chance, _)| rng.random_bool(*chance)).collect();
    let mut generator = Generator {
        rng,
        scenario,
        targets: Vec::new(),
        open_halves: Vec::new(),
        partner_retired: false,
        recoveries: Vec::new(),
    };
    if generator.chance(0.3) {
        generator.inject();
    }
    for _ in 0..ACTIONS_PER_SCENARIO {
        let (action, ..) = enabled.choose_weighted(&mut generator.rng, |one| one.2).unwrap();
        action(&mut generator);
        generator.recover();
    }
    generator.scenario
}

fn setup(rng: &mut StdRng) -> Setup {
    let broker_acl = rng.random_bool(0.6);
    let modes = match broker_acl {
        true => [AclMode::None, AclMode::Probe, AclMode::File, AclMode::File],
        false => [AclMode::None, AclMode::None, AclMode::Probe, AclMode::File],
    };
    let acl = *modes.choose(rng).unwrap();
    Setup {
        release: if rng.random_bool(0.3) { Release::V5 } else { Release::V4 },
        broker_acl,
        acl,
        account: rng.random_bool(if acl == AclMode::None { 0.25 } else { 0.75 }),
        observe: rng.random_bool(0.08),
        quota: None,
        store: None,
    }
}

impl Generator {
    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.rng).unwrap()
    }

    fn push(&mut self, step: Step) {
        self.scenario.then(step);
    }

    /// One of the latest matching messages, since those are the most likely to be pending.
    fn target(&mut self, matches: impl Fn(&Target) -> bool) -> Option<MessageId> {
        let recent: Vec<_> = self.targets.iter().copied().rev().filter(matches).take(5).collect();
        recent.choose(&mut self.rng).map(|target| target.id)
    }

    /// `unusual` is the probability of bad credentials.
    fn caller(&mut self, unusual: f64) -> Caller {
        use Sender::{Partner, Publisher, Subscriber, UnknownKey, Unsigned, WrongSecret};
        let sender = if self.chance(unusual) {
            self.pick(&[Subscriber, WrongSecret, UnknownKey, Unsigned])
        } else if !self.scenario.setup.broker_acl && self.chance(0.6) {
            Unsigned
        } else if !self.partner_retired && self.chance(0.3) {
            Partner
        } else {
            Publisher
        };
        let is_denied = self.scenario.setup.broker_acl && !sender.has("PUB");
        let has_marker = self.chance(if is_denied { 0.5 } else { 0.04 });
        Caller { sender, marker: has_marker.then(|| self.pick(&MARKERS)) }
    }

    fn delay_ms(&mut self) -> i64 {
        if self.chance(0.3) { HOUR } else { self.pick(&[20, 150, 400, 400, 1000, 1500]) }
    }

    fn message(&mut self, kind: Kind, topic: Topic) -> Message {
        let cancels = self.chance(if kind == Kind::Half { 0.03 } else { 0.12 });
        if cancels && let Some(id) = self.target(|one| one.topic == topic && topic != Topic::New) {
            return Message::Cancelling(id);
        }
        let property = self.pick(&Property::ALL);
        match self.rng.random_range(0..100) {
            0..25 => Message::Plain,
            25..28 => Message::Unreadable,
            28..36 if property.is_absolute() => Message::Delayed(property, -5000),
            _ => Message::Delayed(property, self.delay_ms()),
        }
    }

    fn send(&mut self, kind: Kind) {
        let topic = match self.rng.random_range(0..100) {
            0..12 => Topic::Skipped,
            12..22 => Topic::New,
            _ => Topic::Held,
        };
        let count = if kind == Kind::Batch { self.rng.random_range(1..=4) } else { 1 };
        let messages: Vec<_> = (0..count).map(|_| self.message(kind, topic)).collect();
        let mut caller = self.caller(0.2);
        if kind == Kind::Half && caller.sender == Sender::Partner {
            // The partner could not end the transaction once its secret has changed.
            caller.sender = Sender::Publisher;
        }
        let queue = self.rng.random_range(0..QUEUES);
        let header = self.pick(&[Header::Json, Header::Json, Header::Binary, Header::LongNames]);
        let send = Send { caller, topic, queue, header, ..Send::new(kind, &messages) };
        let first = self.scenario.send(send);
        for (id, message) in (first..).zip(messages) {
            let target = message.delay().map(|(_, delay_ms)| Target { id, kind, topic, delay_ms });
            self.targets.extend(target);
        }
        if kind == Kind::Half {
            self.open_halves.push(first);
            if self.chance(0.65) {
                self.end_transaction();
            }
        }
    }

    fn resend(&mut self) {
        if let Some(id) = self.target(|one| one.kind != Kind::Half && one.delay_ms < HOUR) {
            let message = Message::Resent(id, self.delay_ms());
            self.scenario.send(Send::new(Kind::Single, &[message]));
        }
    }

    fn end_transaction(&mut self) {
        if let Some(id) = self.open_halves.pop() {
            let decision = if self.chance(0.8) { Decision::Commit } else { Decision::Rollback };
            let via = self.pick(&[Via::TwoWay, Via::TwoWay, Via::OneWay, Via::CheckBack]);
            self.push(Step::End(id, decision, via));
        }
    }

    fn foreign_commit(&mut self) {
        if let Some(&id) = self.open_halves.last().filter(|_| self.scenario.setup.broker_acl) {
            let sender = self.pick(&Sender::UNAUTHENTICATED);
            let marker = self.chance(0.5).then(|| self.pick(&MARKERS));
            self.push(Step::ForeignCommit(id, Caller { sender, marker }));
        }
    }

    fn client_request(&mut self) {
        if let Some(id) = self.target(|one| one.kind == Kind::Single) {
            let step = self.pick(&[Step::Recall, Step::Query, Step::View]);
            let caller = self.caller(0.5);
            self.push(step(id, caller));
        }
    }

    fn operator_request(&mut self) {
        if let Some(id) = self.target(|_| true) {
            let step = match self.chance(0.5) {
                true => Step::Cancel(id),
                false => Step::Reschedule(id, self.delay_ms()),
            };
            self.push(step);
        }
    }

    fn idle(&mut self) {
        let ms = self.pick(&[20, 150, 400]);
        self.push(Step::Idle(ms));
    }

    fn inject(&mut self) {
        let slow = Fault::Slow(self.pick(&[50, 400, 1000, 2200]));
        let reject = Fault::Reject(self.pick(&[response::BUSY, response::ERROR]));
        let dropped = self.pick(&[Fault::DropRequest, Fault::DropResponse, Fault::Disconnect]);
        let step = Step::Inject(self.pick(FAULT_TARGETS), self.pick(&[slow, reject, dropped]));
        self.push(step);
        self.recoveries.push((self.rng.random_range(2..=6), Step::Heal));
    }

    /// Kills the proxy after the previous step or, if that is a request, possibly during it.
    fn kill(&mut self) {
        let during = self.chance(0.6);
        let interrupted = self.scenario.steps.pop_if(|step| {
            use Step::{Cancel, End, Recall, Reschedule, Send};
            during && matches!(step, Send(_) | End(..) | Recall(..) | Cancel(_) | Reschedule(..))
        });
        let micros = self.rng.random_range(0..5000);
        self.push(interrupted.map_or(Step::Kill, |step| Step::KillDuring(micros, step.into())));
    }

    fn break_index(&mut self) {
        self.push(Step::BreakIndex);
        self.recoveries.push((self.rng.random_range(3..=8), Step::RepairIndex));
    }

    fn change_secret(&mut self) {
        if self.scenario.setup.broker_acl {
            let account = self.pick(&[Account::Proxy, Account::Partner]);
            self.partner_retired |= account == Account::Partner;
            self.push(Step::ChangeSecret(account));
        }
    }

    fn recover(&mut self) {
        let due = self.recoveries.extract_if(.., |(actions_left, _)| {
            *actions_left -= 1;
            *actions_left == 0
        });
        // The pause lets deliveries and check-backs run into the fault too.
        self.scenario.steps.extend(due.flat_map(|(_, step)| [Step::Idle(300), step]));
    }
}
