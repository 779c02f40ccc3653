//! Records what clients were acknowledged and what the broker received, and compares the two.
//!
//! Every acknowledged message must be delivered, unchanged and never early. P7 allows a duplicate
//! only if a crash came while the message was in flight, or within 5 ms of its completion. The
//! check adds slack for busy machines: a lot for a single kill, less for the median of all kills.
//!
//! Duplicates are also allowed if the proxy was killed during startup, or while the timerlog was
//! stalled in a sync and could not write completions. Unacknowledged sends reveal such a stall.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use rocketmq_timer_proxy::clock::{Clock, EpochMs, SystemClock};
use rocketmq_timer_proxy::remoting::batch::{self, Entries};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::header::ExtFields;
use rocketmq_timer_proxy::remoting::properties::{PROPERTY_END, Properties, name};
use rocketmq_timer_proxy::remoting::send::SendField;

use crate::message_generator::{DelayKind, MessagePlan};
use crate::support::ledger::{Audit, DueTimes, Expected, Promise};
use crate::support::peer::ReceivedRequest;
use crate::support::report::{Report, Violation};

/// The maximum time until a completion is written to the timerlog (P7).
pub(crate) const MAX_RECORD_DELAY_MS: i64 = 5;
/// Extra time for the broker's response to reach the proxy, and for scheduling delays in the four
/// threads that handle it on a busy machine.
pub(crate) const SLACK_MS: i64 = 1_000;
/// The slack for the median kill. A stall affects all messages of one kill, but not most kills.
pub(crate) const MEDIAN_SLACK_MS: i64 = 250;
/// The median is checked only if at least this many kills caused duplicates.
pub(crate) const MIN_KILLS_FOR_MEDIAN: usize = 8;

/// The sends, deliveries and kills of one test.
pub(crate) struct Ledger {
    pub(crate) seed: u64,
    pub(crate) clock: SystemClock,
    state: Mutex<LedgerState>,
}

#[derive(Default)]
struct LedgerState {
    entries: Vec<LedgerEntry>,
    kills: Vec<Kill>,
    /// With their unique keys.
    arrivals: Vec<(String, Arrival)>,
}

struct LedgerEntry {
    plan: MessagePlan,
    /// The run of the proxy that the message was sent to. Each restart begins a new run.
    run: usize,
    outcome: Option<SendOutcome>,
    responded_ms: EpochMs,
    altered: Option<String>,
}

/// The response that the client received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// Code 0 and an id with bit 62 set: the proxy holds the message.
    Held,
    /// Code 0 and any other id: the broker stored the message.
    Relayed,
    Rejected(i32),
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
    responded_ms: EpochMs,
}

/// The totals and rule violations of a test.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) sent: usize,
    pub(crate) held: usize,
    pub(crate) relayed: usize,
    pub(crate) rejected: usize,
    /// Sends that got no response because of a crash. They may or may not be delivered.
    pub(crate) unacknowledged: usize,
    pub(crate) unacknowledged_delivered: usize,
    pub(crate) arrivals: usize,
    /// Duplicates that P7 allows.
    pub(crate) allowed_duplicates: usize,
    /// Deliveries that any of the kills could have duplicated.
    pub(crate) at_risk: usize,
    /// For each kill time, how long before it the broker had responded to each duplicated message.
    /// Negative if the response came after the kill.
    ages_ms: BTreeMap<EpochMs, Vec<i64>>,
    /// From [`LedgerState::kills`].
    kills: Vec<(EpochMs, EpochMs)>,
    report: Report,
}

impl Ledger {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, clock: SystemClock::new(), state: Mutex::default() }
    }

    /// Generates the next message, which the caller sends immediately to this run of the proxy.
    pub(crate) fn next(&self, run: usize) -> MessagePlan {
        self.add_message(run, |number, now_ms| MessagePlan::new(self.seed, number, now_ms))
    }

    /// Like [`Self::next`], with a fixed due time.
    pub(crate) fn next_due_at(&self, run: usize, due_ms: EpochMs) -> MessagePlan {
        self.add_message(run, |number, now_ms| {
            MessagePlan::due_at(self.seed, number, now_ms, due_ms)
        })
    }

    fn add_message(
        &self,
        run: usize,
        plan: impl FnOnce(u64, EpochMs) -> MessagePlan,
    ) -> MessagePlan {
        let mut state = self.lock();
        let plan = plan(state.entries.len() as u64, self.clock.wall_ms());
        state.entries.push(LedgerEntry {
            plan,
            run,
            outcome: None,
            responded_ms: 0,
            altered: None,
        });
        plan
    }

    /// Like [`Self::next`], with a fixed relative delay, which is held however late it arrives.
    pub(crate) fn next_delayed_by(&self, run: usize, delay_ms: i64) -> MessagePlan {
        self.add_message(run, |number, now_ms| {
            MessagePlan::delayed_by(self.seed, number, now_ms, delay_ms)
        })
    }

    pub(crate) fn count(&self, outcome: SendOutcome) -> usize {
        self.lock().entries.iter().filter(|entry| entry.outcome == Some(outcome)).count()
    }

    pub(crate) fn record_response(&self, number: u64, outcome: SendOutcome) {
        let mut state = self.lock();
        let entry = &mut state.entries[number as usize];
        assert_eq!(
            entry.outcome.replace(outcome),
            None,
            "duplicate response: {}",
            entry.plan.key()
        );
        entry.responded_ms = self.clock.wall_ms();
    }

    /// Records a send that the broker received and will respond to after the given delay.
    pub(crate) fn record_arrival(&self, received: &ReceivedRequest, response_delay_ms: i64) {
        for message in split_batch(&received.request) {
            self.record_arrival_at(&message, received.at_ms, response_delay_ms);
        }
    }

    pub(crate) fn record_arrival_at(
        &self,
        request: &Command,
        at_ms: EpochMs,
        response_delay_ms: i64,
    ) {
        let ext = |key: &str| request.header.ext.get(key);
        let properties = ext("i").or_else(|| ext("properties")).cloned().unwrap_or_default();
        let key = Properties::new(&properties).get(name::UNIQ_KEY).unwrap_or_default();
        let key = String::from_utf8_lossy(key);
        let mut state = self.lock();
        let arrival = Arrival { at_ms, responded_ms: at_ms + response_delay_ms };
        state.arrivals.push((key.to_string(), arrival));
        let entry = MessagePlan::parse_number(self.seed, &key)
            .and_then(|number| state.entries.get_mut(usize::try_from(number).ok()?));
        let Some(entry) = entry else { return };
        let earliest = entry.plan.due_ms();
        let reported = Properties::new(&properties).get("DUE_TIMESTAMP");
        let reported = reported.and_then(|due| std::str::from_utf8(due).ok()?.parse().ok());
        let due_ms = reported.filter(|due| (earliest..=at_ms).contains(due)).unwrap_or(earliest);
        let mut expected = match request.header.code {
            320 => in_batch(&entry.plan.delivered_in_batch(due_ms)),
            _ => entry.plan.delivered(due_ms),
        };
        // A delivery names a default topic only while its own topic may still need to be created.
        let default_topic = SendField::DefaultTopic.key(request.header.code);
        if entry.plan.kind != DelayKind::Plain && ext(default_topic).is_some_and(Bytes::is_empty) {
            expected.header.ext.set(default_topic.into(), Bytes::new());
        }
        if let Some(difference) = difference(&expected, request) {
            entry.altered = Some(difference);
        }
    }

    /// Call just before killing the proxy. `run` is `None` if it is still starting.
    pub(crate) fn record_kill(&self, run: Option<usize>) {
        self.record_kill_at(self.clock.wall_ms(), run);
    }

    pub(crate) fn record_kill_at(&self, at_ms: EpochMs, run: Option<usize>) {
        self.lock().kills.push(Kill { at_ms, run });
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let state = self.lock();
        let mut audit = Audit::new();
        for (key, arrival) in &state.arrivals {
            audit.add_arrival(key, arrival.at_ms, *arrival);
        }
        let mut verdict = Verdict { kills: state.kills(), ..Verdict::default() };
        for entry in &state.entries {
            verdict.add(entry, &mut audit);
        }
        audit.check_nothing_else_arrived(&mut verdict.report);
        verdict.check_median_age();
        verdict
    }

    fn lock(&self) -> MutexGuard<'_, LedgerState> {
        self.state.lock().unwrap()
    }
}

impl LedgerState {
    /// For each kill: its time, and the time up to which completions must have been written.
    fn kills(&self) -> Vec<(EpochMs, EpochMs)> {
        let before = std::iter::once(EpochMs::MIN / 2).chain(self.kills.iter().map(|k| k.at_ms));
        let kills = self.kills.iter().zip(before);
        kills.map(|(kill, before)| (kill.at_ms, self.recorded_until(kill, before))).collect()
    }

    fn recorded_until(&self, kill: &Kill, before: EpochMs) -> EpochMs {
        let last = kill.at_ms - MAX_RECORD_DELAY_MS;
        let Some(run) = kill.run else {
            return before;
        };
        // Find the latest acknowledged send: all earlier completions were written with it.
        let (mut confirmed_ms, mut waiting) = (before, false);
        let of_run = |entry: &&LedgerEntry| entry.run == run && entry.plan.kind != DelayKind::Plain;
        for entry in self.entries.iter().filter(of_run) {
            match entry.outcome {
                Some(_) if entry.responded_ms <= kill.at_ms => {
                    confirmed_ms = confirmed_ms.max(entry.plan.sent_ms)
                }
                _ => waiting = true,
            }
        }
        if waiting { confirmed_ms.min(last) - SLACK_MS } else { last - SLACK_MS }
    }
}

impl Verdict {
    /// Panics if any rule is violated.
    pub(crate) fn assert_clean(&self) {
        let (violations, kills) = (self.report.summary(), &self.kills);
        assert!(
            violations.is_empty(),
            "{self}\n{violations:#?}\nkills (time, recorded until): {kills:?}"
        );
    }

    /// The kinds of violations that have occurred.
    pub(crate) fn violated_rules(&self) -> Vec<Violation> {
        BTreeSet::from_iter(self.report.kinds()).into_iter().collect()
    }

    pub(crate) fn count(&self, violation: Violation) -> usize {
        self.report.violations.iter().filter(|(kind, _)| *kind == violation).count()
    }

    /// Detects completion records that are late consistently rather than because of one stall.
    fn check_median_age(&mut self) {
        let medians_ms = self.ages_ms.values().filter_map(|ages| median(ages));
        let medians_ms: Vec<_> = medians_ms.collect();
        if let Some(age) = median(&medians_ms)
            && medians_ms.len() >= MIN_KILLS_FOR_MEDIAN
            && age > MAX_RECORD_DELAY_MS + MEDIAN_SLACK_MS
        {
            let kills = medians_ms.len();
            let details = format!(
                "half of {kills} kills duplicated messages that the broker had confirmed at least \
                 {age} ms earlier"
            );
            self.report.add(Violation::Duplicate, details);
        }
    }

    /// Checks one message, and adds it to the totals.
    fn add(&mut self, entry: &LedgerEntry, audit: &mut Audit<Arrival>) {
        let LedgerEntry { plan, outcome, .. } = entry;
        let description = format!("{} ({:?}, {outcome:?})", plan.key(), plan.kind);
        if let Some(difference) = &entry.altered {
            self.report.add(Violation::Altered, format!("{description}: {difference}"));
        }
        let is_acknowledged = matches!(outcome, Some(SendOutcome::Held | SendOutcome::Relayed));
        let due = DueTimes::at(plan.due_ms());
        let expected = Expected::new(&plan.key(), Promise::of_send(is_acknowledged), &due)
            .described_as(description);
        let arrivals = audit.check(expected, &mut self.report, |repeated, again| {
            // The proxy never resends a relayed message.
            if plan.kind == DelayKind::Plain || *outcome == Some(SendOutcome::Relayed) {
                return None;
            }
            let kill_ms = repeated.kill_that_explains(again, &self.kills)?;
            self.allowed_duplicates += 1;
            self.ages_ms.entry(kill_ms).or_default().push(kill_ms - repeated.responded_ms);
            Some("unrecorded at a kill")
        });

        self.sent += 1;
        match outcome {
            Some(SendOutcome::Held) => self.held += 1,
            Some(SendOutcome::Relayed) => self.relayed += 1,
            Some(SendOutcome::Rejected(_)) => self.rejected += 1,
            None => {
                self.unacknowledged += 1;
                self.unacknowledged_delivered += usize::from(!arrivals.is_empty());
            }
        }
        self.arrivals += arrivals.len();
        for arrival in arrivals {
            let is_at_risk = self.kills.iter().any(|kill| arrival.may_be_unrecorded_at(*kill));
            self.at_risk += usize::from(is_at_risk);
        }
    }
}

impl Arrival {
    /// The time of the kill that permits `again` to repeat this delivery. Of several, the closest.
    fn kill_that_explains(&self, again: Self, kills: &[(EpochMs, EpochMs)]) -> Option<EpochMs> {
        let earlier = kills.iter().filter(|(at_ms, _)| *at_ms <= again.at_ms);
        let causes = earlier.filter(|kill| self.may_be_unrecorded_at(**kill));
        causes.map(|(at_ms, _)| *at_ms).min_by_key(|at_ms| (at_ms - self.responded_ms).abs())
    }

    /// Whether this delivery may have been unrecorded at the kill. It can arrive after the kill,
    /// because the kernel still sends what the proxy wrote to the socket.
    fn may_be_unrecorded_at(&self, (at_ms, recorded_until): (EpochMs, EpochMs)) -> bool {
        self.at_ms <= at_ms + SLACK_MS && self.responded_ms >= recorded_until
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sent, held, relayed, rejected, unacknowledged, .. } = self;
        let Self { arrivals, allowed_duplicates: allowed, at_risk, .. } = self;
        write!(
            f,
            "{sent} sent: {held} held, {relayed} relayed, {rejected} rejected, {unacknowledged} \
             unacknowledged; {arrivals} arrivals; {allowed} duplicated of {at_risk} at risk"
        )?;
        let ages: Vec<_> = self.ages_ms.values().flatten().copied().collect();
        match (median(&ages), ages.iter().max()) {
            (Some(median_ms), Some(max_ms)) => {
                write!(f, ", confirmed up to {max_ms} ms before the kill (median {median_ms} ms)")
            }
            _ => Ok(()),
        }
    }
}

/// The upper median.
fn median(ages_ms: &[i64]) -> Option<i64> {
    let mut sorted = ages_ms.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied()
}

/// Splits a batch request into messages that inherit its header. Other requests are unchanged.
fn split_batch(request: &Command) -> Vec<Command> {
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
