//! A scenario as data: one configuration and a sequence of steps.

use crate::accounts::{Account, Sender};
pub(crate) use crate::model::{Fault, QUEUES, Release};
use crate::{model, timeouts};

/// A delay that never elapses during a test. At the end the runner checks the due time that the
/// proxy reports for such a message and reschedules it, so its delivery is checked too.
pub(crate) const HOUR: i64 = 3_600_000;

/// Messages are numbered in the order of sending.
pub(crate) type MessageId = usize;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Setup {
    pub(crate) release: Release,
    pub(crate) broker_acl: bool,
    /// `--acl`.
    pub(crate) acl: AclMode,
    /// `--access-key`.
    pub(crate) account: bool,
    /// `--mode observe`.
    pub(crate) observe: bool,
    /// `--max-pending` for [`Topic::Held`].
    pub(crate) quota: Option<usize>,
    /// Needed by the steps from [`Step::Timeout`] on.
    pub(crate) store: Option<StoreSetup>,
}

impl From<Setup> for model::Config {
    fn from(setup: Setup) -> Self {
        Self { release: setup.release, has_acl: setup.broker_acl, ..Self::default() }
    }
}

/// A proxy whose clock the scenario controls.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreSetup {
    /// Where its clock starts.
    pub(crate) time_of_day_ms: i64,
    /// Otherwise `--history 0s`.
    pub(crate) has_history: bool,
    /// `--near-memory 64KiB`.
    pub(crate) has_tiny_memory: bool,
    /// Each awaited event is certain to occur, so a step does not give up after a few seconds.
    pub(crate) is_patient: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum AclMode {
    #[default]
    None,
    Probe,
    File,
}

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Send(Send),
    /// The producer decides a transaction.
    End(MessageId, Decision, Via),
    /// A client without a valid signature tries to commit another's transaction.
    ForeignCommit(MessageId, Caller),
    /// Request 370.
    Recall(MessageId, Caller),
    /// Request 12.
    Query(MessageId, Caller),
    /// Request 33.
    View(MessageId, Caller),
    /// A consumer fails a message that is due, once per scenario. Its group has the retry delay
    /// [`HOUR`]. Needs a model broker without ACL.
    SendBack(MessageId),
    /// Cancels through the admin API.
    Cancel(MessageId),
    /// Reschedules through the admin API, to this many milliseconds from now.
    Reschedule(MessageId, i64),
    /// Registers or cancels a series. Needs the real clock and a model broker without ACL.
    Series {
        name: &'static str,
        is_cancel: bool,
    },
    /// Lets time pass, so that later steps meet messages as they fall due. No check relies on it.
    Idle(u64),
    /// Applies a fault to requests with these codes until `Heal`. Faults at the beginning of a
    /// scenario are in place before the proxy starts.
    Inject(&'static [i32], Fault),
    Heal,
    /// Closes the connections on which a fault has dropped something. The fault stays.
    CloseStalledConnections,
    /// Replaces the broker with an empty one of the same name and address.
    ReplaceBroker,
    /// The broker reaches its check-back limit for every open half message.
    ExhaustCheckBacks,
    /// Changes a secret at the broker only. It is restored once everything that does not depend on
    /// it has been delivered.
    ChangeSecret(Account),
    /// kill -9 and restart.
    Kill,
    /// kill -9 this many microseconds into another step, then restart.
    KillDuring(u64, Box<Step>),
    /// Restarts the proxy with a file in place of its key index.
    BreakIndex,
    /// Removes that file, without a restart.
    RepairIndex,
    /// Exports the held topic.
    Export,
    /// Imports one of the earlier exports, chosen by this number.
    Import(usize),
    Timeout(timeouts::step::Step),
    /// Steps the proxy's clock by this many milliseconds.
    ShiftClock(i64),
    /// The same between kill -9 and a restart.
    RestartWithClock(i64),
    /// Steps the clock forward to just after the next move of the near boundary.
    CrossBoundary,
    /// Steps the clock forward by seconds, until far messages and completions are in slot files.
    Checkpoint,
    /// Steps it forward by minutes, until a slot file has been compacted.
    AwaitCompaction,
    /// Steps it forward by seconds, until overdue messages have been spilled to disk.
    AwaitSpill,
    /// Restarts the proxy with `--min-free` above the free space.
    FillDisk,
    /// Restarts it without.
    FreeDisk,
    /// Damages every such file between kill -9 and a restart.
    Damage(Completions, Damage),
}

impl Step {
    /// Whether requests may run into the proxy's timeouts after this step.
    pub(crate) fn causes_timeouts(&self) -> bool {
        matches!(self, Self::Inject(..) | Self::BreakIndex | Self::FillDisk | Self::Timeout(_))
    }

    pub(crate) fn is_send_back(&self) -> bool {
        match self {
            Self::KillDuring(_, step) => step.is_send_back(),
            step => matches!(step, Self::SendBack(_)),
        }
    }
}

/// The files that say which messages of a slot file have completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Completions {
    /// Before it is sealed.
    Ends,
    Done,
}

impl Completions {
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Self::Ends => "ends",
            Self::Done => "done",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    Delete,
    FlipBit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Commit,
    Rollback,
}

/// How a producer reports its decision. It responds to check-backs in every case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// As Go clients do.
    TwoWay,
    /// As Java clients do.
    OneWay,
    CheckBack,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Caller {
    pub(crate) sender: Sender,
    /// A header field that the proxy uses internally, supplied by the client.
    pub(crate) marker: Option<&'static str>,
}

pub(crate) const MARKERS: [&str; 2] = ["timerProxySigns", "timerProxyAsSigned"];

impl From<Sender> for Caller {
    fn from(sender: Sender) -> Self {
        Self { sender, marker: None }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Send {
    pub(crate) kind: Kind,
    pub(crate) caller: Caller,
    pub(crate) topic: Topic,
    pub(crate) queue: i32,
    pub(crate) header: Header,
    /// Exactly one, unless this is a batch.
    pub(crate) messages: Vec<Message>,
}

impl Send {
    pub(crate) fn new(kind: Kind, messages: &[Message]) -> Self {
        Self { kind, messages: messages.to_vec(), ..Self::default() }
    }

    pub(crate) fn by(self, sender: Sender) -> Self {
        Self { caller: sender.into(), ..self }
    }

    pub(crate) fn to(self, topic: Topic) -> Self {
        Self { topic, ..self }
    }

    pub(crate) fn cancel_targets(&self) -> Vec<MessageId> {
        let target = |message: &Message| match *message {
            Message::Cancelling(target) => Some(target),
            _ => None,
        };
        self.messages.iter().filter_map(target).collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Kind {
    #[default]
    Single,
    Batch,
    Half,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Topic {
    #[default]
    Held,
    /// Matches `--skip-topics`.
    Skipped,
    /// Does not exist yet, and is used by this request alone.
    New,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Header {
    #[default]
    Json,
    Binary,
    /// Request 10, as Go clients send it. Batches are always request 320.
    LongNames,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Message {
    #[default]
    Plain,
    /// Due in this many milliseconds. Only absolute properties may be in the past.
    Delayed(Property, i64),
    /// Has a due time that is not a number.
    Unreadable,
    /// Carries `TIMER_DEL_UNIQKEY`.
    Cancelling(MessageId),
    /// A consumer sends a received message again, with this `TIMER_DELAY_MS`.
    Resent(MessageId, i64),
}

impl Message {
    /// The delay, rounded to what its property can express.
    pub(crate) fn delay(self) -> Option<(Property, i64)> {
        match self {
            Self::Delayed(property @ Property::Level, ms) if ms < HOUR => Some((property, 1000)),
            Self::Delayed(property @ Property::DelaySec, ms) => {
                Some((property, (ms / 1000).max(1) * 1000))
            }
            Self::Delayed(property, ms) => Some((property, ms)),
            Self::Resent(_, ms) => Some((Property::DelayMs, ms)),
            Self::Plain | Self::Unreadable | Self::Cancelling(_) => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Property {
    Level,
    StartDeliverTime,
    DelaySec,
    DelayMs,
    DeliverMs,
}

impl Property {
    pub(crate) const ALL: [Self; 5] =
        [Self::Level, Self::StartDeliverTime, Self::DelaySec, Self::DelayMs, Self::DeliverMs];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Level => "DELAY",
            Self::StartDeliverTime => "__STARTDELIVERTIME",
            Self::DelaySec => "TIMER_DELAY_SEC",
            Self::DelayMs => "TIMER_DELAY_MS",
            Self::DeliverMs => "TIMER_DELIVER_MS",
        }
    }

    pub(crate) fn is_absolute(self) -> bool {
        matches!(self, Self::StartDeliverTime | Self::DeliverMs)
    }

    pub(crate) fn value(self, delay_ms: i64, now_ms: i64) -> i64 {
        match self {
            Self::Level if delay_ms < HOUR => 1,
            Self::Level => 17,
            Self::DelaySec => delay_ms / 1000,
            Self::DelayMs => delay_ms,
            Self::StartDeliverTime | Self::DeliverMs => now_ms + delay_ms,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    /// Also the name of both groups, a key of every message and the prefix of every topic.
    pub(crate) name: String,
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
    messages: usize,
}

impl Scenario {
    pub(crate) fn new(name: impl Into<String>, setup: Setup) -> Self {
        Self { name: name.into(), setup, steps: Vec::new(), messages: 0 }
    }

    /// Appends a send and returns the id of its first message.
    pub(crate) fn send(&mut self, send: Send) -> MessageId {
        let first = self.messages;
        self.messages += send.messages.len();
        self.steps.push(Step::Send(send));
        first
    }

    /// Appends any step but a send.
    pub(crate) fn then(&mut self, step: Step) -> &mut Self {
        self.steps.push(step);
        self
    }

    pub(crate) fn changes_proxy_secret(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::ChangeSecret(Account::Proxy)))
    }

    pub(crate) fn retry_topic(&self) -> String {
        format!("%RETRY%{}", self.name)
    }

    pub(crate) fn topic_name(&self, topic: Topic, first_message: MessageId) -> String {
        match topic {
            Topic::Held => format!("{}-held", self.name),
            Topic::Skipped => format!("{}-skipped", self.name),
            Topic::New => format!("{}-new-{first_message}", self.name),
        }
    }
}
