//! One delivery attempt: builds the request, sends it and returns the outcome.
//!
//! The due time is checked again right before sending. Used by [`super::broker_worker`] and
//! [`super::isolated_send`]; [`super::dispatcher`] decides what happens next.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::classify::{Judgement, is_maybe_stored};
use super::forward::{self, Credentials};
use super::lane::Attempt;
use super::permit::PermitGuard;
use crate::clock::{Clock, EpochMs};
use crate::domain::runs::{RunHistory, RunOutcome};
use crate::intercept::recurrence::Recurrence;
use crate::remoting::code::response::TOPIC_NOT_EXIST;
use crate::remoting::command::Command;
use crate::remoting::stored;
use crate::store::{Held, Identity, ReadError};
use crate::upstream::UpstreamError;
use crate::upstream::client::{Client, Request, Silence, UpstreamResponse};
use crate::upstream::probe::write_status::WriteStatus;

/// How long a broker may be silent while a response is outstanding. Stock brokers wait up to 5 s
/// for the disk and 3 s for a slave, and then report the message as stored.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one response while others keep arriving. Responses to earlier requests extend it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a message waits for the disk before its next attempt.
pub(super) const DISK_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Queue and offset of a message on a broker.
pub(super) type QueuePosition = (i32, u64);

/// A message assigned to a broker worker.
#[derive(Debug)]
pub(super) struct SendJob {
    pub(super) attempt: Attempt,
    /// Replaces the queue that the producer chose.
    pub(super) queue: Option<i32>,
    /// Whether the broker may create the topic automatically.
    pub(super) may_create_topic: bool,
    /// Whether it is sent on a dedicated connection.
    pub(super) isolated: bool,
    /// Set when the message is read.
    pub(super) identity: Option<Identity>,
    /// When its broker is known to have had the topic. Set when the message is read.
    pub(super) topic_seen_ms: EpochMs,
    /// The last time at which it may be sent. Set when the message is read.
    pub(super) deadline_ms: EpochMs,
    /// Set from the broker's response.
    pub(super) stored_at: Option<QueuePosition>,
    /// Whether any message of its wave could share a request. Set when the wave is packed.
    pub(super) can_share: Option<bool>,
    /// The broker may have stored the message during this attempt without confirming it.
    pub(super) maybe_stored: bool,
    /// Whether it counts as a request in [`super::flow_control`].
    pub(super) is_counted: bool,
    /// Set when the message is read.
    pub(super) credentials: Credentials,
    /// Set when a series is read.
    pub(super) occurrence: Option<Box<Occurrence>>,
    /// `None` without a journal.
    pub(super) permit: Option<PermitGuard>,
}

impl SendJob {
    pub(super) fn new(
        attempt: Attempt,
        queue: Option<i32>,
        isolated: bool,
        is_counted: bool,
    ) -> Self {
        Self {
            attempt,
            queue,
            may_create_topic: true,
            isolated,
            identity: None,
            topic_seen_ms: EpochMs::MAX,
            deadline_ms: EpochMs::MAX,
            stored_at: None,
            can_share: None,
            maybe_stored: false,
            is_counted,
            credentials: Credentials::default(),
            occurrence: None,
            permit: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.attempt.due.len as usize
    }
}

/// A series whose occurrence is being delivered.
#[derive(Debug)]
pub(super) struct Occurrence {
    pub(super) held: Held,
    pub(super) rule: Recurrence,
    pub(super) memory: OwnedSemaphorePermit,
    pub(super) history: RunHistory,
    /// `None` if another registration has had this run.
    pub(super) outcome: Option<RunOutcome>,
    /// The occurrences up to this time share its outcome, as far as they are due when it ends.
    pub(super) covers_until_ms: EpochMs,
}

/// The result of a job.
#[derive(Debug, Clone)]
pub(super) enum SendOutcome {
    /// The request was sent and its result classified.
    Judged {
        judgement: Judgement,
        /// When the request was written to the socket, since the Unix epoch.
        sent_at: Duration,
        /// Time from the write to the result.
        latency: Duration,
    },
    /// The broker closed a working connection that carried only this message.
    Disconnected { error: String },
    /// The broker could not be reached; nothing was sent.
    Unreachable { why: &'static str, error: String },
    /// The wall clock was set back, or is ahead of the broker's; nothing was sent.
    Early,
    /// The stored record cannot be read or decoded; nothing was sent.
    Unreadable { error: String },
    /// The account that registered the series may no longer publish; nothing was sent.
    Denied { remark: String },
    /// The message has expired, or an occurrence is skipped; nothing was sent. This value omits the body.
    Expired(Box<Held>),
    /// The message waits this long, for the disk or for a series' registration; nothing was sent.
    Postponed(Duration),
    /// The process is shutting down, the wave was cut short or the lease has ended; nothing was
    /// sent.
    NotStarted,
}

impl SendOutcome {
    /// Whether the broker's ACL denied the request.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Judged { judgement: Judgement::RetrySlowly { code, words }, .. }
            if crate::acl::is_denial(*code, words))
    }

    pub(super) fn is_topic_missing(&self) -> bool {
        matches!(
            self,
            Self::Judged { judgement: Judgement::RetrySlowly { code: TOPIC_NOT_EXIST, .. }, .. }
        )
    }

    /// Whether the broker stored or rejected the message, so that the lane can continue.
    pub(super) fn lane_can_continue(&self) -> bool {
        use Judgement::{RetrySlowly, Stored};
        matches!(self, Self::Judged { judgement: Stored { .. } | RetrySlowly { .. }, .. })
    }
}

/// Builds the batchable send for a broker of `version`, and sets the job's identity and
/// credentials.
pub(super) fn prepare_send(
    held: &Result<Held, ReadError>,
    job: &mut SendJob,
    version: Option<i32>,
) -> Result<Command, SendOutcome> {
    let held = held.as_ref().map_err(|err| SendOutcome::Unreadable { error: err.to_string() })?;
    job.identity = Some(Identity::with_tag(held, stored::tag));
    job.topic_seen_ms = forward::topic_seen_ms(held);
    let (send, credentials) = forward::batchable_send(held, job.queue, version)
        .map_err(|err| SendOutcome::Unreadable { error: err.to_string() })?;
    job.credentials = credentials;
    Ok(send)
}

/// Classifies the result of a request.
pub(super) type Classifier = fn(&Result<Command, UpstreamError>) -> Judgement;

/// Sends the request for `jobs` and waits for the response. The first poll enqueues the request, so
/// requests are written in the order they are first polled.
pub(super) async fn deliver(
    client: &Client,
    jobs: &mut [SendJob],
    request: Command,
    judge: Classifier,
    clock: &dyn Clock,
    writes: &WriteStatus,
) -> SendOutcome {
    let wall_ms = clock.wall_ms();
    if jobs.iter().any(|job| job.attempt.due.due_ms > wall_ms) {
        return SendOutcome::Early;
    }
    if jobs.iter().any(|job| job.deadline_ms < wall_ms) {
        // The next attempt reads the message again and expires it.
        return SendOutcome::NotStarted;
    }
    // All jobs are from one lane.
    if jobs.first().and_then(|job| job.permit.as_ref()).is_some_and(|it| !it.allows(wall_ms)) {
        return SendOutcome::NotStarted;
    }
    let enqueued = Instant::now();
    let outcome = send_and_wait(client, request).await;
    let written = outcome.as_ref().map_or(enqueued, |response| response.written);
    let outcome = outcome.map(UpstreamResponse::into_command);
    if let Ok(response) = &outcome {
        writes.record(response);
    }
    if is_maybe_stored(&outcome) {
        jobs.iter_mut().for_each(|job| job.maybe_stored = true);
    }
    if let Some((queue, first)) = outcome.as_ref().ok().and_then(parse_position) {
        for (job, offset) in jobs.iter_mut().zip(first..) {
            job.stored_at = Some((queue, offset));
        }
    }
    if let Err(err @ UpstreamError::Closed { .. }) = &outcome
        && jobs.iter().any(|job| job.isolated)
    {
        return SendOutcome::Disconnected { error: err.to_string() };
    }
    SendOutcome::Judged {
        judgement: judge(&outcome),
        sent_at: since_epoch(wall_ms) + written.saturating_duration_since(enqueued),
        latency: written.elapsed(),
    }
}

/// Converts wall-clock time to a duration, which allows sub-millisecond precision.
pub(super) fn since_epoch(wall_ms: EpochMs) -> Duration {
    Duration::from_millis(u64::try_from(wall_ms).unwrap_or(0))
}

fn parse_position(response: &Command) -> Option<QueuePosition> {
    let number = |name| std::str::from_utf8(response.header.ext.get(name)?).ok()?.parse().ok();
    Some((i32::try_from(number("queueId")?).ok()?, number("queueOffset")?))
}

async fn send_and_wait(
    client: &Client,
    request: Command,
) -> Result<UpstreamResponse, UpstreamError> {
    let request = Request::Command(request);
    let in_flight = client.start(request, SILENCE_TIMEOUT, Silence::Ends).await?;
    in_flight.response_in_order(RESPONSE_TIMEOUT).await
}
