//! The steps of a two-proxy scenario. A step first starts the proxy that it addresses, if that is
//! down.

use super::Side;
use super::interceptor::Mode;
use crate::scenario::{MessageId, Send};
use crate::timeouts;

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// A half message is committed in the same step.
    Send(Side, Send),
    /// Commits again at the original proxy, as after a late check-back.
    RepeatCommit(MessageId),
    Cancel(Side, By, MessageId),
    CancelList(Side, Vec<(By, MessageId)>),
    Recall(Side, MessageId),
    /// To this many milliseconds from now.
    Reschedule(Side, By, MessageId, i64),
    /// The inner steps run while the relay holds the first page, or else race with the evacuation.
    Evacuate(Evacuation, Vec<Step>),
    /// Delivers the requests kept by [`Fault::DelayRequest`].
    DeliverDelayedImports,
    Export(Side),
    /// Imports every exported line that this proxy must recognize.
    Reimport(Side),
    /// Needs `--peers`.
    Timeout(Side, timeouts::step::Step),
    Pause(Side),
    Resume(Side),
    /// Lets time pass, so that later steps meet messages as they fall due. No check relies on it.
    Idle(u64),
    /// kill -9, without a restart.
    Kill(Side),
    /// kill -9 this many microseconds into another step, which must not itself kill.
    KillDuring(Side, u64, Box<Step>),
    /// Starts both proxies and opens both relays.
    Heal,
}

/// How a request names a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    /// The id in the send response. Messages without one are named by their unique key.
    Id,
    UniqueKey,
    Key,
}

impl By {
    pub(super) const ALL: [Self; 3] = [Self::Id, Self::UniqueKey, Self::Key];
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Evacuation {
    pub(super) from: Side,
    pub(super) page_size: usize,
    /// What happens to the first page, and the mode of the target's relay from then on.
    pub(super) fault: Option<(Fault, Mode)>,
}

impl Evacuation {
    pub(super) fn of(from: Side) -> Self {
        Self { from, page_size: 1000, fault: None }
    }

    pub(super) fn with(self, fault: Fault, mode: Mode) -> Self {
        Self { fault: Some((fault, mode)), ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    HoldRequest,
    HoldResponse,
    DropRequest,
    DropResponse,
    /// The source sees its connection close, but the request arrives in a later step.
    DelayRequest,
}

impl Fault {
    pub(super) const ALL: [Self; 5] = [
        Self::HoldRequest,
        Self::HoldResponse,
        Self::DropRequest,
        Self::DropResponse,
        Self::DelayRequest,
    ];
}
