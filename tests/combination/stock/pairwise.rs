//! Builds scenarios in which every pair of values from two dimensions occurs at least once.

use std::collections::BTreeSet;

use crate::accounts::Sender;
use crate::scenario::Decision::{Commit, Rollback};
use crate::scenario::{
    Caller, Decision, HOUR, Kind, MARKERS, Message, MessageId, Property, Scenario, Send, Setup,
    Step, Topic, Via,
};

const SOON_MS: i64 = 2000;
const KINDS: [(Kind, Option<(Decision, Via)>); 6] = [
    (Kind::Single, None),
    (Kind::Batch, None),
    (Kind::Half, Some((Commit, Via::TwoWay))),
    (Kind::Half, Some((Commit, Via::OneWay))),
    (Kind::Half, Some((Commit, Via::CheckBack))),
    (Kind::Half, Some((Rollback, Via::OneWay))),
];
const DELAYS_MS: [i64; 2] = [SOON_MS, HOUR];
const SENDERS: [Sender; 5] = [
    Sender::Publisher,
    Sender::Unsigned,
    Sender::Subscriber,
    Sender::WrongSecret,
    Sender::UnknownKey,
];
const TOPICS: [Topic; 3] = [Topic::Held, Topic::Skipped, Topic::New];
const FOLLOW_UPS: [FollowUp; 8] = [
    FollowUp::Nothing,
    FollowUp::Cancel,
    FollowUp::Reschedule,
    FollowUp::Recall,
    FollowUp::CancellingSend(Kind::Single),
    FollowUp::CancellingSend(Kind::Batch),
    FollowUp::ForgedRequests,
    FollowUp::Kill,
];

#[derive(Clone, Copy)]
enum FollowUp {
    Nothing,
    Cancel,
    Reschedule,
    Recall,
    CancellingSend(Kind),
    ForgedRequests,
    Kill,
}

/// Indexes of a kind, property, delay, follow-up, sender and topic.
type Row = [usize; 6];

/// One scenario per setup. With `full`, each has all rows; otherwise they share the rows out.
pub(super) fn scenarios(name: &str, setups: &[Setup], full: bool) -> Vec<Scenario> {
    let sizes = |senders, topics| {
        [KINDS.len(), Property::ALL.len(), DELAYS_MS.len(), FOLLOW_UPS.len(), senders, topics]
    };
    let mut rows = all_pairs(sizes(SENDERS.len(), TOPICS.len()));
    if full {
        // A rejected or relayed send hides its other values, so cover those again without either.
        rows.extend(all_pairs(sizes(1, 1)));
    }
    let scenario = |(index, &setup): (usize, &Setup)| {
        let mut scenario = Scenario::new(format!("{name}-{index}"), setup);
        let (skip, step) = if full { (0, 1) } else { (index, setups.len()) };
        for &row in rows.iter().skip(skip).step_by(step) {
            add_row(&mut scenario, row);
        }
        add_essentials(&mut scenario);
        scenario
    };
    setups.iter().enumerate().map(scenario).collect()
}

/// The cases that depend most on how a real broker behaves.
fn add_essentials(scenario: &mut Scenario) {
    let timed = [SOON_MS, HOUR].map(|ms| Message::Delayed(Property::DeliverMs, ms));
    for message in [Message::Plain, timed[0], timed[1]] {
        scenario.send(Send::new(Kind::Single, &[message]));
        for via in [Via::OneWay, Via::CheckBack] {
            let id = scenario.send(Send::new(Kind::Half, &[message]));
            scenario.then(Step::End(id, Commit, via));
        }
    }
}

fn add_row(scenario: &mut Scenario, [kind, property, delay, follow_up, sender, topic]: Row) {
    let ((kind, end), topic) = (KINDS[kind], TOPICS[topic]);
    let (setup, mut property) = (scenario.setup, Property::ALL[property]);
    // A stock broker moves such a half message into its timer's queue. Ending it then closes the
    // unrelated transaction that has the same offset in the half queue, with or without a proxy.
    if kind == Kind::Half && setup.relays(topic) && setup.broker_obeys(kind, property) {
        property = Property::StartDeliverTime;
    }
    let message = Message::Delayed(property, DELAYS_MS[delay]);
    let id = scenario.send(mixed(kind, message).by(SENDERS[sender]).to(topic));
    if let Some((decision, via)) = end {
        scenario.then(Step::End(id, decision, via));
    }
    add_follow_up(scenario, FOLLOW_UPS[follow_up], id, topic);
}

fn add_follow_up(scenario: &mut Scenario, follow_up: FollowUp, id: MessageId, topic: Topic) {
    let forger = Caller { sender: Sender::UnknownKey, marker: Some(MARKERS[0]) };
    match follow_up {
        FollowUp::CancellingSend(kind) if topic != Topic::New => {
            scenario.send(mixed(kind, Message::Cancelling(id)).to(topic));
        }
        FollowUp::Nothing | FollowUp::CancellingSend(_) => {}
        FollowUp::Cancel => scenario.steps.push(Step::Cancel(id)),
        FollowUp::Reschedule => scenario.steps.push(Step::Reschedule(id, SOON_MS / 2)),
        FollowUp::Recall => scenario.steps.push(Step::Recall(id, Sender::Publisher.into())),
        FollowUp::ForgedRequests => {
            scenario.steps.extend([Step::Query(id, forger), Step::Recall(id, forger)]);
        }
        FollowUp::Kill => scenario.steps.push(Step::Kill),
    }
}

/// A send of the message; in a batch, together with a plain one.
fn mixed(kind: Kind, message: Message) -> Send {
    match kind {
        Kind::Batch => Send::new(kind, &[message, Message::Plain]),
        Kind::Single | Kind::Half => Send::new(kind, &[message]),
    }
}

/// Greedy covering array: each row starts from an uncovered pair, and every other dimension takes
/// the value that covers the most new pairs.
fn all_pairs(sizes: Row) -> Vec<Row> {
    let values = |dimension: usize| (0..sizes[dimension]).map(move |value| (dimension, value));
    let all = || (0..sizes.len()).flat_map(values);
    let mut uncovered: BTreeSet<_> =
        all().flat_map(|a| all().map(move |b| (a, b))).filter(|(a, b)| a.0 != b.0).collect();
    let mut rows = Vec::new();
    while let Some(&(a, b)) = uncovered.first() {
        let mut chosen = vec![a, b];
        for dimension in (0..sizes.len()).filter(|&other| other != a.0 && other != b.0) {
            let gain =
                |new: &_| chosen.iter().filter(|&&old| uncovered.contains(&(old, *new))).count();
            // Ties go to the first value, the most ordinary one.
            chosen.extend(values(dimension).rev().max_by_key(gain));
        }
        uncovered.retain(|(a, b)| !(chosen.contains(a) && chosen.contains(b)));
        chosen.sort_unstable();
        rows.push(std::array::from_fn(|dimension| chosen[dimension].1));
    }
    rows
}
