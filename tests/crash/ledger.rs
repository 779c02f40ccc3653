//! Records what clients were acknowledged and what the broker received, and compares the two.
//!
//! Every acknowledged message must be delivered, unchanged and never early. P7 allows a duplicate
//! only if a crash came while the message was in flight, or within 5 ms of its completion. The
//! check adds slack for busy machines: a lot for a single kill, less for the median of all kills.
//!
//! Duplicates are also allowed if the proxy was killed during startup, or while the timerlog was
//! stalled in a sync and could not write completions. Unacknowledged sends reveal such a stall.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::remoting::batch::{self, Entries};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::header::ExtFields;
use rocketmq_timer_proxy::remoting::properties::{PROPERTY_END, Properties, name};
use rocketmq_timer_proxy::remoting::send::SendField;

use crate::message_generator::{Kind, Plan};
use crate::support::peer::Seen;

/// The maximum time until a completion is written to the timerlog (P7).
pub(crate) const RECORDED_WITHIN_MS: i64 = 5;
/// Extra time for the broker's response to reach the proxy, and for scheduling delays in the four
/// threads that handle it on a busy machine.
pub(crate) const SLACK_MS: i64 = 1_000;
/// The slack for the median kill. A stall affects all messages of one kill, but not most kills.
pub(crate) const USUAL_SLACK_MS: i64 = 250;
/// The median is checked only if at least this many kills caused duplicates.
pub(crate) const ENOUGH_KILLS: usize = 8;
const SHOWN: usize = 5;

/// The sends, deliveries and kills of one test.
pub(crate) struct Ledger {
    pub(crate) seed: u64,
    pub(crate) clock: SystemClock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: Vec<Entry>,
    kills: Vec<Kill>,
    strangers: Vec<String>,
}

struct Entry {
    plan: Plan,
    /// The run of the proxy that the message was sent to. Each restart begins a new run.
    run: usize,
    answer: Option<Answer>,
    answer_at_ms: EpochMs,
    arrivals: Vec<Arrival>,
    altered: Option<String>,
}

/// The response that the client received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Code 0 and an id with bit 62 set: the proxy holds the message.
    Held,
    /// Code 0 and any other id: the broker stored the message.
    Relayed,
    Refused(i32),
}

/// A SIGKILL of the proxy.
#[derive(Debug, Clone, Copy)]
struct Kill {
    at_ms: EpochMs,
    /// The run that clients were connected to; `None` if the proxy was still starting.
    run: Option<usize>,
}

/// One delivery of a message to the broker.
#[derive(Debug, Clone, Copy)]
struct Arrival {
    at_ms: EpochMs,
    /// When the broker sent its response.
    answered_ms: EpochMs,
}

/// The totals and rule violations of a test.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) sent: usize,
    pub(crate) held: usize,
    pub(crate) relayed: usize,
    pub(crate) refused: usize,
    /// Sends that got no response because of a crash. They may or may not be delivered.
    pub(crate) unanswered: usize,
    pub(crate) unanswered_came: usize,
    pub(crate) arrivals: usize,
    /// Duplicates that P7 allows.
    pub(crate) allowed: usize,
    /// Deliveries that any of the kills could have duplicated.
    pub(crate) at_risk: usize,
    /// For each kill time, how long before it the broker had responded to each duplicated message.
    /// Negative if the response came after the kill.
    ages_ms: BTreeMap<EpochMs, Vec<i64>>,
    pub(crate) lost: Vec<String>,
    pub(crate) early: Vec<String>,
    pub(crate) altered: Vec<String>,
    /// Duplicates that P7 does not allow.
    pub(crate) doubled: Vec<String>,
    /// Messages that were delivered but never sent.
    pub(crate) strangers: Vec<String>,
}

impl Ledger {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, clock: SystemClock::new(), state: Mutex::default() }
    }

    /// Generates the next message, which the caller sends immediately to this run of the proxy.
    pub(crate) fn next(&self, run: usize) -> Plan {
        self.plan(run, |number, now_ms| Plan::new(self.seed, number, now_ms))
    }

    /// Like [`Self::next`], with a fixed due time.
    pub(crate) fn next_due_at(&self, run: usize, due_ms: EpochMs) -> Plan {
        self.plan(run, |number, now_ms| Plan::due_at(self.seed, number, now_ms, due_ms))
    }

    fn plan(&self, run: usize, plan: impl FnOnce(u64, EpochMs) -> Plan) -> Plan {
        let mut state = self.lock();
        let plan = plan(state.entries.len() as u64, self.clock.wall_ms());
        state.entries.push(Entry {
            plan,
            run,
            answer: None,
            answer_at_ms: 0,
            arrivals: Vec::new(),
            altered: None,
        });
        plan
    }

    pub(crate) fn answered(&self, number: u64, answer: Answer) {
        let mut state = self.lock();
        let entry = &mut state.entries[number as usize];
        assert_eq!(entry.answer.replace(answer), None, "duplicate response: {}", entry.plan.key());
        entry.answer_at_ms = self.clock.wall_ms();
    }

    /// Records a send that the broker received and will respond to after the given delay.
    pub(crate) fn arrived(&self, seen: &Seen, answer_after_ms: i64) {
        for message in messages(&seen.request) {
            self.arrived_at(&message, seen.at_ms, answer_after_ms);
        }
    }

    pub(crate) fn arrived_at(&self, request: &Command, at_ms: EpochMs, answer_after_ms: i64) {
        let ext = |key: &str| request.header.ext.get(key);
        let properties = ext("i").or_else(|| ext("properties")).cloned().unwrap_or_default();
        let key = Properties::new(&properties).get(name::UNIQ_KEY).unwrap_or_default();
        let key = String::from_utf8_lossy(key);
        let mut state = self.lock();
        let entry = Plan::number_in(self.seed, &key)
            .and_then(|number| state.entries.get_mut(usize::try_from(number).ok()?));
        let Some(entry) = entry else {
            state.strangers.push(format!("{key:?} at {at_ms}"));
            return;
        };
        entry.arrivals.push(Arrival { at_ms, answered_ms: at_ms + answer_after_ms });
        let earliest = entry.plan.due_ms();
        let told = Properties::new(&properties).get("DUE_TIMESTAMP");
        let told = told.and_then(|due| std::str::from_utf8(due).ok()?.parse().ok());
        let due_ms = told.filter(|due| (earliest..=at_ms).contains(due)).unwrap_or(earliest);
        let expected = match request.header.code {
            320 => in_batch(&entry.plan.delivered_in_batch(due_ms)),
            _ => entry.plan.delivered(due_ms),
        };
        if let Some(difference) = difference(&expected, request) {
            entry.altered = Some(difference);
        }
    }

    /// Call just before killing the proxy. `run` is `None` if it is still starting.
    pub(crate) fn killed(&self, run: Option<usize>) {
        self.killed_at(self.clock.wall_ms(), run);
    }

    pub(crate) fn killed_at(&self, at_ms: EpochMs, run: Option<usize>) {
        self.lock().kills.push(Kill { at_ms, run });
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let state = self.lock();
        let mut verdict = Verdict { strangers: state.strangers.clone(), ..Verdict::default() };
        let kills = state.kills();
        for entry in &state.entries {
            verdict.add(entry, &kills);
        }
        verdict.judge_ages();
        verdict
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// For each kill: its time, and the time up to which completions must have been written.
    fn kills(&self) -> Vec<(EpochMs, EpochMs)> {
        let before = std::iter::once(EpochMs::MIN / 2).chain(self.kills.iter().map(|k| k.at_ms));
        let kills = self.kills.iter().zip(before);
        kills.map(|(kill, before)| (kill.at_ms, self.recorded_until(kill, before))).collect()
    }

    fn recorded_until(&self, kill: &Kill, before: EpochMs) -> EpochMs {
        let last = kill.at_ms - RECORDED_WITHIN_MS;
        let Some(run) = kill.run else {
            return before;
        };
        // Find the latest acknowledged send: all earlier completions were written with it.
        let (mut known, mut waiting) = (before, false);
        let of_run = |entry: &&Entry| entry.run == run && entry.plan.kind != Kind::Plain;
        for entry in self.entries.iter().filter(of_run) {
            match entry.answer {
                Some(_) if entry.answer_at_ms <= kill.at_ms => {
                    known = known.max(entry.plan.sent_ms)
                }
                _ => waiting = true,
            }
        }
        if waiting { known.min(last) - SLACK_MS } else { last - SLACK_MS }
    }
}

impl Verdict {
    /// Panics if any rule is violated.
    pub(crate) fn assert_clean(&self) {
        let faults = self.faults();
        assert!(faults.is_empty(), "{self}\n{faults:#?}");
    }

    /// The number of violations and some examples, by rule.
    pub(crate) fn faults(&self) -> BTreeMap<&'static str, Vec<String>> {
        let rules = [
            ("lost", &self.lost),
            ("early", &self.early),
            ("altered", &self.altered),
            ("duplicated", &self.doubled),
            ("unexpected", &self.strangers),
        ];
        let broken = rules.into_iter().filter(|(_, found)| !found.is_empty());
        broken
            .map(|(rule, found)| {
                let mut shown = vec![format!("{} messages", found.len())];
                shown.extend(found.iter().take(SHOWN).cloned());
                (rule, shown)
            })
            .collect()
    }

    /// Detects completion records that are late consistently rather than because of one stall.
    fn judge_ages(&mut self) {
        let usual_ms = self.ages_ms.values().filter_map(|ages| middle(ages));
        let usual_ms: Vec<_> = usual_ms.collect();
        if let Some(age) = middle(&usual_ms)
            && usual_ms.len() >= ENOUGH_KILLS
            && age > RECORDED_WITHIN_MS + USUAL_SLACK_MS
        {
            let kills = usual_ms.len();
            self.doubled.push(format!(
                "half of {kills} kills duplicated messages that the broker had confirmed at least \
                 {age} ms earlier"
            ));
        }
    }

    /// Checks one message. `kills` comes from [`LedgerState::kills`].
    fn add(&mut self, entry: &Entry, kills: &[(EpochMs, EpochMs)]) {
        self.sent += 1;
        match entry.answer {
            Some(Answer::Held) => self.held += 1,
            Some(Answer::Relayed) => self.relayed += 1,
            Some(Answer::Refused(_)) => self.refused += 1,
            None => {
                self.unanswered += 1;
                self.unanswered_came += usize::from(!entry.arrivals.is_empty());
            }
        }
        self.arrivals += entry.arrivals.len();
        let Plan { kind, .. } = entry.plan;
        let (key, due_ms) = (entry.plan.key(), entry.plan.due_ms());
        let promised = matches!(entry.answer, Some(Answer::Held | Answer::Relayed));
        if promised && entry.arrivals.is_empty() {
            self.lost.push(format!("{key} {kind:?} due {due_ms} {:?}", entry.answer));
        }
        for arrival in &entry.arrivals {
            let early = due_ms - arrival.at_ms;
            if early > 0 {
                self.early.push(format!("{key} {kind:?} due {due_ms}, {early} ms early"));
            }
            let risky = kills.iter().any(|kill| arrival.could_be_missed_by(*kill));
            self.at_risk += usize::from(risky);
        }
        if let Some(difference) = &entry.altered {
            self.altered.push(format!("{key} {kind:?}: {difference}"));
        }
        // The proxy never resends a relayed message.
        let may_repeat = kind != Kind::Plain && entry.answer != Some(Answer::Relayed);
        for pair in entry.arrivals.windows(2) {
            let [first, again] = pair else { continue };
            let kills = kills.iter().filter(|(at_ms, _)| *at_ms <= again.at_ms);
            let causes = kills.clone().filter(|kill| first.could_be_missed_by(**kill));
            // If several kills could explain the duplicate, choose the closest in time.
            let cause = causes.min_by_key(|(at_ms, _)| (at_ms - first.answered_ms).abs());
            match cause.filter(|_| may_repeat) {
                Some((at_ms, _)) => {
                    self.allowed += 1;
                    self.ages_ms.entry(*at_ms).or_default().push(at_ms - first.answered_ms);
                }
                None => self.doubled.push(format!(
                    "{key} {kind:?} due {due_ms} {:?}, delivered at {} and {}, kills (time, \
                     recorded until) {:?}",
                    entry.answer,
                    first.at_ms,
                    again.at_ms,
                    kills.filter(|(at_ms, _)| *at_ms >= first.at_ms).collect::<Vec<_>>()
                )),
            }
        }
    }
}

impl Arrival {
    /// Whether this delivery may have been unrecorded at the kill. It can arrive after the kill,
    /// because the kernel still sends what the proxy wrote to the socket.
    fn could_be_missed_by(&self, (at_ms, recorded_until): (EpochMs, EpochMs)) -> bool {
        self.at_ms <= at_ms + SLACK_MS && self.answered_ms >= recorded_until
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent, held, relayed, refused, unanswered, .. } = self;
        let Self { arrivals, allowed, at_risk, .. } = self;
        write!(
            f,
            "{sent} sent: {held} held, {relayed} relayed, {refused} rejected, {unanswered} \
             unacknowledged; {arrivals} arrivals; {allowed} duplicated of {at_risk} at risk"
        )?;
        let ages: Vec<_> = self.ages_ms.values().flatten().copied().collect();
        match (middle(&ages), ages.iter().max()) {
            (Some(half), Some(last)) => {
                write!(f, ", confirmed up to {last} ms before the kill (median {half} ms)")
            }
            _ => Ok(()),
        }
    }
}

/// The upper median.
fn middle(ages_ms: &[i64]) -> Option<i64> {
    let mut sorted = ages_ms.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied()
}

/// Splits a batch request into messages that inherit its header. Other requests are unchanged.
fn messages(request: &Command) -> Vec<Command> {
    if request.header.code != 320 {
        return vec![request.clone()];
    }
    let message = |entry: batch::Entry<'_>| {
        let mut message = request.clone();
        let common = message.header.ext.get("g").cloned().unwrap_or_default();
        let born = entry.properties.get(name::BORN_TIMESTAMP).unwrap_or(&common);
        for (key, value) in [
            ("g", born),
            ("h", entry.flag.to_string().as_bytes()),
            ("i", &entry.properties.without(&[name::BORN_TIMESTAMP, name::CLUSTER])),
            ("m", b"false"),
        ] {
            message
                .header
                .ext
                .set(Bytes::from_static(key.as_bytes()), Bytes::copy_from_slice(value));
        }
        message.body = Bytes::copy_from_slice(entry.body);
        message
    };
    Entries::new(&request.body).map(|entry| message(entry.unwrap())).collect()
}

/// The expected form of a message in a batch. For single sends, the broker itself removes `WAIT`
/// and adds `CLUSTER`.
fn in_batch(single: &Command) -> Command {
    let mut message = single.clone();
    message.header.code = 320;
    message.header.ext = ExtFields::default();
    for field in SendField::ALL {
        if let Some(value) = single.header.ext.get(field.key(single.header.code)) {
            message.header.ext.set(Bytes::from_static(field.key(320).as_bytes()), value.clone());
        }
    }
    let properties = message.header.ext.get("i").cloned().unwrap_or_default();
    let mut properties = Properties::new(&properties).without(&[name::WAIT]);
    if properties.last().is_some_and(|last| *last != PROPERTY_END) {
        properties.push(PROPERTY_END);
    }
    message.header.ext.set(Bytes::from_static(b"i"), properties.into());
    message.header.ext.set("heldUntilDueByTimerProxy".into(), "true".into());
    message
}

/// Describes how a request differs from the expected one, ignoring `opaque`.
fn difference(expected: &Command, request: &Command) -> Option<String> {
    let (header, other) = (&expected.header, &request.header);
    let ext = |command: &Command| {
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let pairs = command.header.ext.iter();
        pairs.map(|(key, value)| (text(key), text(value))).collect::<Vec<_>>()
    };
    if (header.code, header.version, &header.language)
        != (other.code, other.version, &other.language)
    {
        return Some(format!("code {}, expected {}", other.code, header.code));
    }
    if header.ext != other.ext {
        return Some(format!("ext {:?}, expected {:?}", ext(request), ext(expected)));
    }
    (expected.body != request.body).then(|| {
        format!("a body of {} bytes, expected {}", request.body.len(), expected.body.len())
    })
}
