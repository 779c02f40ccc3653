//! One try of a message: the request it becomes, its way over a connection, and what came of it.
//!
//! Looks at the clock once more before it sends. Called by [`super::broker_worker`] and [`super::isolated_send`];
//! never decides what happens next; that is [`super::dispatcher`]'s.

use std::time::Duration;

use tokio::time::Instant;

use super::classify::{Judgement, leaves_open};
use super::forward::{self, Credentials};
use super::lane::Try;
use crate::clock::{Clock, EpochMs};
use crate::remoting::command::Command;
use crate::store::{Held, Identity, ReadError};
use crate::upstream::UpstreamError;
use crate::upstream::client::{Answer, Client, Request, Silence};

/// How long a broker may be silent that owes an answer. Stock ones wait 5 s for their disk and 3 s for a
/// slave, have the message then, and say so.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How long it may take with one answer while it gives others, unless those are to what it had before.
const ANSWER_IN_TURN: Duration = Duration::from_secs(60);

/// Queue and offset of a message on a broker.
pub(super) type Place = (i32, u64);

/// One message to try.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) tried: Try,
    /// The queue to use in place of the one asked for.
    pub(super) queue: Option<i32>,
    /// Whether it goes over a connection of its own.
    pub(super) alone: bool,
    /// Known once it was read.
    pub(super) identity: Option<Identity>,
    /// Queue and offset that the broker has it at. Known once it has said so.
    pub(super) stored_at: Option<Place>,
    /// Whether it, or another one of its turn, could share a request. Known once it was packed.
    pub(super) shares: Option<bool>,
    /// A broker may have it, from this try.
    pub(super) open: bool,
    /// Whether it stands for a request in the broker's [`super::flow_control`].
    pub(super) is_counted: bool,
    /// Known once it was read.
    pub(super) credentials: Credentials,
}

impl Job {
    pub(super) fn new(tried: Try, queue: Option<i32>, alone: bool, is_counted: bool) -> Self {
        Self {
            tried,
            queue,
            alone,
            identity: None,
            stored_at: None,
            shares: None,
            open: false,
            is_counted,
            credentials: Credentials::default(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.tried.due.len as usize
    }
}

/// What came of a job.
#[derive(Debug, Clone)]
pub(super) enum Fate {
    /// It was sent, and this is what the outcome means.
    Judged {
        judgement: Judgement,
        /// The broker may have it all the same.
        open: bool,
        /// When it was handed to the socket, since the epoch.
        left: Duration,
        /// How long that was ago when it came.
        took: Duration,
        /// Where the broker has the first message of the request.
        place: Option<Place>,
    },
    /// The broker answered on a connection, was sent this message alone on it, and closed it.
    HungUp { words: String },
    /// The broker could not be reached; nothing was sent.
    Unreachable { why: &'static str, words: String },
    /// By the wall clock it is not due any more; nothing was sent.
    Early,
    /// What the store has of it is not a message; nothing was sent.
    Unreadable { words: String },
    /// The process is stopping; nothing was sent.
    NotStarted,
}

impl Fate {
    /// Whether the broker may have the message though it has not said so.
    pub(super) fn leaves_open(&self) -> bool {
        matches!(self, Self::HungUp { .. } | Self::Judged { open: true, .. })
    }

    /// Whether the broker's ACL denied the request.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Judged { judgement: Judgement::RetrySlowly { code, words }, .. }
            if crate::acl::is_denial(*code, words))
    }

    /// Whether the broker has judged the message, so that the next one of its lane may go.
    pub(super) fn lets_others_go(&self) -> bool {
        use Judgement::{RetrySlowly, Stored};
        matches!(self, Self::Judged { judgement: Stored { .. } | RetrySlowly { .. }, .. })
    }
}

/// Whether a message leaves in another way where the broker is of 5.x.
pub(super) fn heeds_release(held: &Result<Held, ReadError>) -> bool {
    held.as_ref().is_ok_and(forward::depends_on_release)
}

/// What to send for a message, as it was read, if it goes in a batch, to a broker of that release.
pub(super) fn member(
    held: &Result<Held, ReadError>,
    job: &mut Job,
    release: Option<i32>,
) -> Result<Command, Fate> {
    job.identity = held.as_ref().ok().map(Identity::of);
    let request = match held {
        Ok(held) => forward::member(held, job.queue, release).map_err(|err| err.to_string()),
        Err(err) => Err(err.to_string()),
    };
    let (send, credentials) = request.map_err(|words| Fate::Unreadable { words })?;
    job.credentials = credentials;
    Ok(send)
}

/// What the outcome of a request means.
pub(super) type Judge = fn(&Result<Command, UpstreamError>) -> Judgement;

/// Sends the request with these messages, and waits for the answer. The first poll hands it over, so
/// tries are written in the order they are polled.
pub(super) async fn deliver(
    client: &Client,
    jobs: &[Job],
    request: Command,
    judge: Judge,
    clock: &dyn Clock,
) -> Fate {
    let wall_ms = clock.wall_ms();
    if jobs.iter().any(|job| job.tried.due.due_ms > wall_ms) {
        return Fate::Early;
    }
    let handed = Instant::now();
    let outcome = answered(client, request).await;
    if let Err(err @ UpstreamError::Closed { .. }) = &outcome
        && jobs.iter().any(|job| job.alone)
    {
        return Fate::HungUp { words: err.to_string() };
    }
    let written = outcome.as_ref().map_or(handed, |answer| answer.written);
    let outcome = outcome.map(Answer::into_command);
    Fate::Judged {
        place: outcome.as_ref().ok().and_then(place),
        judgement: judge(&outcome),
        open: leaves_open(&outcome),
        left: since_epoch(wall_ms) + written.saturating_duration_since(handed),
        took: written.elapsed(),
    }
}

/// A wall time as a duration, so that it can be finer than a millisecond.
pub(super) fn since_epoch(wall_ms: EpochMs) -> Duration {
    Duration::from_millis(u64::try_from(wall_ms).unwrap_or(0))
}

fn place(answer: &Command) -> Option<Place> {
    let number = |name| std::str::from_utf8(answer.header.ext.get(name)?).ok()?.parse().ok();
    Some((i32::try_from(number("queueId")?).ok()?, number("queueOffset")?))
}

async fn answered(client: &Client, request: Command) -> Result<Answer, UpstreamError> {
    let request = Request::Command(request);
    let in_flight = client.start(request, ANSWER_WITHIN, Silence::Ends).await?;
    in_flight.answer_in_line(ANSWER_IN_TURN).await
}
