//! One delivery attempt: builds the request, sends it and returns the outcome.
//!
//! The due time is checked again right before sending. Used by [`super::broker_worker`] and
//! [`super::isolated_send`]; [`super::dispatcher`] decides what happens next.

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

/// How long a broker may be silent while a response is outstanding. Stock brokers wait up to 5 s
/// for the disk and 3 s for a slave, and then report the message as stored.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for one response while others keep arriving. Responses to earlier requests extend it.
const ANSWER_IN_TURN: Duration = Duration::from_secs(60);

/// Queue and offset of a message on a broker.
pub(super) type Place = (i32, u64);

/// A message assigned to a broker worker.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) tried: Try,
    /// Replaces the queue that the producer chose.
    pub(super) queue: Option<i32>,
    /// Whether it is sent on a dedicated connection.
    pub(super) alone: bool,
    /// Set when the message is read.
    pub(super) identity: Option<Identity>,
    /// Set from the broker's response.
    pub(super) stored_at: Option<Place>,
    /// Whether any message of its round could share a request. Set when the round is packed.
    pub(super) shares: Option<bool>,
    /// The broker may have stored the message during this attempt without confirming it.
    pub(super) open: bool,
    /// Whether it counts as a request in [`super::flow_control`].
    pub(super) is_counted: bool,
    /// Set when the message is read.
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

/// The result of a job.
#[derive(Debug, Clone)]
pub(super) enum Fate {
    /// The request was sent and its result classified.
    Judged {
        judgement: Judgement,
        /// The broker may have stored the message despite the failure.
        open: bool,
        /// When the request was written to the socket, since the Unix epoch.
        left: Duration,
        /// Time from the write to the result.
        took: Duration,
        /// Where the broker stored the request's first message.
        place: Option<Place>,
    },
    /// The broker closed a working connection that carried only this message.
    HungUp { words: String },
    /// The broker could not be reached; nothing was sent.
    Unreachable { why: &'static str, words: String },
    /// The wall clock was set back and the message is no longer due; nothing was sent.
    Early,
    /// The stored record cannot be read or decoded; nothing was sent.
    Unreadable { words: String },
    /// The process is shutting down or the round was cut short; nothing was sent.
    NotStarted,
}

impl Fate {
    /// Whether the broker may have stored the message without confirming it.
    pub(super) fn leaves_open(&self) -> bool {
        matches!(self, Self::HungUp { .. } | Self::Judged { open: true, .. })
    }

    /// Whether the broker's ACL denied the request.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Judged { judgement: Judgement::RetrySlowly { code, words }, .. }
            if crate::acl::is_denial(*code, words))
    }

    /// Whether the broker stored or rejected the message, so that the lane can continue.
    pub(super) fn lets_others_go(&self) -> bool {
        use Judgement::{RetrySlowly, Stored};
        matches!(self, Self::Judged { judgement: Stored { .. } | RetrySlowly { .. }, .. })
    }
}

/// Whether the request for this message differs between 4.x and 5.x brokers.
pub(super) fn heeds_release(held: &Result<Held, ReadError>) -> bool {
    held.as_ref().is_ok_and(forward::depends_on_release)
}

/// Builds the batchable send for a broker of `version`, and sets the job's identity and
/// credentials.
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

/// Classifies the result of a request.
pub(super) type Judge = fn(&Result<Command, UpstreamError>) -> Judgement;

/// Sends the request for `jobs` and waits for the response. The first poll enqueues the request, so
/// requests are written in the order they are first polled.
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

/// Converts wall-clock time to a duration, which allows sub-millisecond precision.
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
