//! Client to broker: intercepts frames that may request a delay, and relays all others.
//!
//! A relayed frame is streamed once its header has been scanned, and all relayed frames of one read
//! go out in one write. A frame that may request a delay is buffered under the memory budget and
//! classified by [`crate::intercept`]. Owns the client's read half and the broker's write half.

mod buffering;
mod hold_detector;
mod partial_frame;

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::poll_immediate;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::buffer_pool::{CHUNK_BYTES, Chunk, read_now};
use super::connection::{CloseReason, Session};
use super::flood_filter::{FloodFilter, RawDecision};
use super::handler::Forward;
use super::read_backlog::ReadBacklog;
use super::response_queue::{MAX_PENDING_RESPONSES, Reservation, ReservedMemory, ResponsePermit};
use super::undecoded_hold::UndecodedHold;
use crate::admission::{Rejection, Screening, WhitelistGuard};
use crate::clock::EpochMs;
use crate::intercept::misspellings::{batch_has_similar_name, intended_name};
use crate::metrics::why;
use crate::net::stream::{ReadSide, WriteSide};
use crate::remoting::code::request;
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::frame::{
    self, Frame, FrameError, PREFIX_LEN, Prefix, SerializeType, foreign_protocol,
};
use crate::remoting::header::{FLAG_ONEWAY, HeaderError};
use crate::remoting::header_peek::HeaderPeek;
use crate::remoting::scan;
use crate::session::local_requests;
use crate::util::deadline::Deadline;

/// After a halt, a session still serves waiting requests for this many reads. Without a limit, a
/// client that keeps sending would keep it open. Reads that drain a throttled pipeline do not count.
const MAX_READS_AFTER_HALT: usize = 16;
/// How long a shutdown waits in total for the rest of a throttled pipeline. It is still at the
/// client, so the socket can be empty for a round trip.
const MAX_PIPELINE_WAIT: Duration = Duration::from_millis(250);

/// The direction from client to broker.
pub(super) struct Inbound<'a> {
    session: &'a Session,
    client: ReadSide<'a>,
    broker: WriteSide<'a>,
    /// Remaining bytes of the frame being relayed.
    relay_remaining: usize,
    /// Remaining bytes of an oversized frame being discarded.
    discard_remaining: usize,
    /// The start of a frame whose header is not complete; shorter than a chunk.
    partial: Vec<u8>,
    /// Whether this connection has sent a valid frame prefix.
    has_valid_prefix: bool,
    /// Boxed, because most connections never have one.
    backlog: Option<Box<ReadBacklog>>,
    /// `None` for a client on the proxy's host.
    guard: Option<Box<WhitelistGuard>>,
    /// Whether the guard must check the current frame.
    needs_check: bool,
    /// Of the last large hold that was rejected after it had waited for memory.
    rejected_hold_deadline: Option<Deadline>,
    /// When the data of the first read arrived, if it had to wait for the upstream connection.
    waiting_since: Option<Instant>,
    /// Exists only during a flood, from a frame of a read until the next flush.
    flood_filter: Option<Box<FloodFilter<'a>>>,
}

/// The next action for the buffered bytes.
enum InboundStep {
    /// Relay this many bytes to the broker.
    Relay(usize),
    /// The buffer is empty or has an incomplete header.
    NeedMore,
    /// Handle a complete frame, on which the flood filter may have decided already.
    Decode(Prefix, Option<RawDecision>),
    /// Read the rest of the frame into its own buffer.
    Buffer(Prefix),
    /// Ask the broker whether it checks the requests with this access key.
    Probe(Bytes),
    /// Reject an oversized request.
    Reject(Prefix, HeaderPeek),
    /// Discard this many bytes of an oversized request.
    Discard(usize),
}

/// The result of handling a decoded frame.
enum FrameOutcome {
    Relay(Frame),
    /// Send these bytes to the broker instead.
    Replaced(Bytes),
    Intercepted,
}

impl<'a> Inbound<'a> {
    pub(super) fn new(
        session: &'a Session,
        client: ReadSide<'a>,
        broker: WriteSide<'a>,
        guard: Option<Box<WhitelistGuard>>,
        waiting_since: Option<Instant>,
    ) -> Self {
        Self {
            session,
            client,
            broker,
            relay_remaining: 0,
            discard_remaining: 0,
            partial: Vec::new(),
            has_valid_prefix: false,
            backlog: None,
            guard,
            needs_check: false,
            rejected_hold_deadline: None,
            waiting_since,
            flood_filter: None,
        }
    }

    /// Returns `Err` if either side disconnects or the client sends invalid data. After a halt,
    /// reads until no data is waiting or [`MAX_READS_AFTER_HALT`] is reached. Then finishes the
    /// current frame and returns `Ok`.
    pub(super) async fn run(mut self) -> Result<(), CloseReason> {
        let mut halted = pin!(self.session.halted());
        let mut is_last_frame = false;
        let mut reads_after_halt = 0;
        let mut pipeline_after_halt = 0;
        let mut pipeline_wait = MAX_PIPELINE_WAIT;
        loop {
            if is_last_frame && self.is_at_boundary() {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.client.readable() => {}
                () = &mut halted, if !is_last_frame => {
                    halted.set(self.session.halted());
                    is_last_frame = !Box::pin(self.await_pipeline(&mut pipeline_wait)).await;
                    continue;
                }
            }
            let decoded = self.read(is_last_frame).await?;
            if !self.session.is_halted() {
                continue;
            }
            if pipeline_after_halt < MAX_PENDING_RESPONSES && self.is_draining_pipeline() {
                pipeline_after_halt += decoded.max(1);
            } else {
                reads_after_halt += 1;
            }
            is_last_frame |= reads_after_halt >= MAX_READS_AFTER_HALT;
        }
    }

    /// Whether reads serve a pipeline that the throttle has kept in the socket. A shutdown
    /// serves as much of it as an unthrottled connection would have in flight.
    fn is_draining_pipeline(&self) -> bool {
        let session = self.session;
        session.is_shutting_down() && session.context.throttle.has_paused()
    }

    /// Returns whether more of a throttled pipeline has arrived. Deducts the wait from `remaining`.
    async fn await_pipeline(&mut self, remaining: &mut Duration) -> bool {
        if !self.is_draining_pipeline() {
            return false;
        }
        let start = Instant::now();
        let has_data = timeout(*remaining, self.client.readable()).await.is_ok();
        *remaining = remaining.saturating_sub(start.elapsed());
        has_data
    }

    fn is_at_boundary(&self) -> bool {
        self.relay_remaining + self.discard_remaining == 0 && self.partial.is_empty()
    }

    /// Returns the number of frames that were decoded.
    async fn read(&mut self, is_last_frame: bool) -> Result<usize, CloseReason> {
        let mut chunk = Chunk::take();
        let partial_len = self.partial.len();
        let end = if is_last_frame {
            (partial_len + self.bytes_needed()).min(CHUNK_BYTES)
        } else {
            CHUNK_BYTES
        };
        let into = chunk.get_mut(partial_len..end).unwrap_or_default();
        let n = match read_now(&mut self.client, into).await {
            None => {
                self.backlog = None;
                return Ok(0);
            }
            Some(read) => check_client_read(read)?,
        };
        self.session.record_activity();
        if let Some(start) = chunk.get_mut(..partial_len) {
            start.copy_from_slice(&self.partial);
        }
        self.partial = Vec::new();
        self.guard.iter_mut().for_each(|it| it.refresh(&self.session.context.admission));
        let decoded = self.process_chunk(&mut chunk, partial_len + n).await?;
        self.waiting_since = None;
        drop(chunk);
        if partial_len + n == CHUNK_BYTES {
            let now = Instant::now();
            self.backlog.get_or_insert_with(|| Box::new(ReadBacklog::new(now))).extend(now).await;
        } else {
            self.backlog = None;
        }
        Ok(decoded)
    }

    /// Bytes to the end of the current prefix, header or body. This limits the reads of a session's
    /// last frame, so that they cannot reach into the next one.
    fn bytes_needed(&self) -> usize {
        if self.relay_remaining + self.discard_remaining > 0 {
            return self.relay_remaining + self.discard_remaining;
        }
        match Prefix::parse(&self.partial) {
            Ok(Some(prefix)) => PREFIX_LEN + prefix.header_len,
            _ => PREFIX_LEN,
        }
        .saturating_sub(self.partial.len())
        .max(1)
    }

    /// Processes the first `filled` bytes of the chunk. Relayed frames are compacted at its front,
    /// so they go out in one write even with held frames in between.
    async fn process_chunk(
        &mut self,
        chunk: &mut Chunk,
        filled: usize,
    ) -> Result<usize, CloseReason> {
        let mut decoded = 0;
        let mut relayed = 0;
        let mut at = 0;
        let mut arrival = None;
        let deadline = Deadline::from_arrival(self.waiting_since.unwrap_or_else(Instant::now));
        let result = loop {
            let rest = chunk.get(at..filled).unwrap_or_default();
            let (len, is_relayed) = match self.next_step(rest) {
                Err(rejected) => break Err(rejected),
                Ok(InboundStep::Relay(len)) => (len, true),
                Ok(InboundStep::Discard(len)) => (len, false),
                Ok(InboundStep::NeedMore) => {
                    self.partial = rest.to_vec();
                    break Ok(decoded);
                }
                Ok(InboundStep::Buffer(prefix)) => {
                    self.flush(chunk, &mut relayed).await?;
                    // Boxed, or this future would use memory for the whole connection.
                    Box::pin(self.buffer_frame(prefix, rest)).await?;
                    return Ok(decoded + 1);
                }
                Ok(InboundStep::Decode(prefix, decision)) => {
                    decoded += 1;
                    let len = prefix.frame_len();
                    let arrival =
                        *arrival.get_or_insert_with(|| self.session.shared.parts.clock.wall_ms());
                    let frame = rest.get(..len).unwrap_or_default();
                    let decision = decision.unwrap_or_else(|| self.filter(frame, arrival));
                    let RawDecision::Pass(hold) = decision else {
                        at += len;
                        continue;
                    };
                    let reservation = self.reserve_or_flush(len, chunk, &mut relayed).await?;
                    match self.dispatch(frame.into(), hold, arrival, deadline, reservation) {
                        Err(rejected) => break Err(rejected),
                        Ok(FrameOutcome::Relay(_)) => (len, true),
                        Ok(FrameOutcome::Intercepted) => (len, false),
                        Ok(FrameOutcome::Replaced(frame)) => {
                            self.flush(chunk, &mut relayed).await?;
                            self.write(&frame).await?;
                            (len, false)
                        }
                    }
                }
                Ok(InboundStep::Probe(key)) => {
                    self.flush(chunk, &mut relayed).await?;
                    Box::pin(self.probe(key)).await?;
                    continue;
                }
                Ok(InboundStep::Reject(prefix, peek)) => {
                    let reservation = self.reserve_or_flush(0, chunk, &mut relayed).await?;
                    self.reject_oversized(prefix, peek, reservation);
                    continue;
                }
            };
            if is_relayed {
                if at > relayed {
                    chunk.copy_within(at..at + len, relayed);
                }
                relayed += len;
            }
            at += len;
        };
        self.flush(chunk, &mut relayed).await?;
        result
    }

    fn next_step(&mut self, bytes: &[u8]) -> Result<InboundStep, CloseReason> {
        if self.relay_remaining > 0 {
            let len = self.relay_remaining.min(bytes.len());
            self.relay_remaining -= len;
            return Ok(if len == 0 { InboundStep::NeedMore } else { InboundStep::Relay(len) });
        }
        if self.discard_remaining > 0 {
            let len = self.discard_remaining.min(bytes.len());
            self.discard_remaining -= len;
            return Ok(if len == 0 { InboundStep::NeedMore } else { InboundStep::Discard(len) });
        }
        let prefix = match Prefix::parse(bytes) {
            Ok(Some(prefix)) => prefix,
            Ok(None) => return Ok(InboundStep::NeedMore),
            Err(err) => {
                return oversized_step(bytes).ok_or_else(|| self.protocol_error(err, bytes));
            }
        };
        if !std::mem::replace(&mut self.has_valid_prefix, true) {
            self.session.record_client();
        }
        let header_end = PREFIX_LEN + prefix.header_len;
        if header_end > CHUNK_BYTES {
            return Ok(InboundStep::Buffer(prefix));
        }
        let Some(header) = bytes.get(PREFIX_LEN..header_end) else {
            return Ok(InboundStep::NeedMore);
        };
        if let Some(key) = self.screen(prefix.serialize, header) {
            return Ok(InboundStep::Probe(key));
        }
        self.session.failover.iter().for_each(|it| it.record_language(prefix.serialize, header));
        let len = prefix.frame_len();
        if !self.needs_check
            && let Some((filter, frame)) = self.flood_filter.as_mut().zip(bytes.get(..len))
            && let Some(decision) = filter.decide_by_pattern(frame)
        {
            return Ok(InboundStep::Decode(prefix, Some(decision)));
        }
        let available = len.min(bytes.len());
        let peek = HeaderPeek::parse(prefix.serialize, header);
        if let Some((consumer, peek)) = self.session.consumer.as_ref().zip(peek) {
            let body = bytes.get(header_end..available).unwrap_or_default();
            consumer.on_request(peek, prefix.serialize, header, body);
        }
        match self.candidate(prefix.serialize, header, peek) {
            None => self.relay_remaining = len - available,
            Some(_) if available < len => return Ok(InboundStep::Buffer(prefix)),
            Some(DelayCandidate::Body) if !body_has_delay(bytes, header_end, len) => {}
            Some(_) => return Ok(InboundStep::Decode(prefix, None)),
        }
        self.session.track_relayed(peek, header);
        Ok(InboundStep::Relay(available))
    }

    /// Sets `needs_check`, or returns the access key that must be probed first.
    fn screen(&mut self, serialize: SerializeType, header: &[u8]) -> Option<Bytes> {
        match self.guard.as_ref()?.screen(&self.session.context.admission, serialize, header) {
            Screening::Probe(key) => return Some(key),
            screening => self.needs_check = screening == Screening::Check,
        }
        None
    }

    async fn probe(&mut self, key: Bytes) -> Result<(), CloseReason> {
        let Some(guard) = &mut self.guard else { return Ok(()) };
        match guard.probe(&self.session.context.admission, key).await {
            true => Ok(()),
            false => Err(CloseReason::BrokerDown),
        }
    }

    /// Like [`delay_candidate`], but a frame that the guard must check is always decoded.
    fn candidate(
        &self,
        serialize: SerializeType,
        header: &[u8],
        peek: Option<HeaderPeek>,
    ) -> Option<DelayCandidate> {
        match self.needs_check {
            true => Some(DelayCandidate::Header),
            false => delay_candidate(serialize, header, peek),
        }
    }

    /// Queues the filter's rejections, and writes the relayed bytes. Call it before any wait.
    async fn flush(&mut self, chunk: &Chunk, relayed: &mut usize) -> Result<(), CloseReason> {
        self.flood_filter = None;
        let len = std::mem::take(relayed);
        self.write(chunk.get(..len).unwrap_or_default()).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), CloseReason> {
        self.broker.write_all(bytes).await.map_err(|err| CloseReason::Broker(Some(err)))
    }

    /// Reserves capacity to decode a frame. If that has to wait, flushes the relayed bytes first.
    async fn reserve_or_flush(
        &mut self,
        len: usize,
        chunk: &Chunk,
        relayed: &mut usize,
    ) -> Result<Reservation, CloseReason> {
        // Yielding for each frame would let a flood wait in the socket, behind the admitted requests.
        let mut reservation = pin!(unconstrained(reserve(self.session, len)));
        if let Some(ready) = poll_immediate(reservation.as_mut()).await {
            return Ok(ready);
        }
        self.flush(chunk, relayed).await?;
        Ok(reservation.await)
    }

    fn has_backlog(&self) -> bool {
        self.backlog.as_deref().is_some_and(ReadBacklog::is_lasting)
    }

    /// During a flood, decides on a complete frame without decoding it.
    fn filter(&mut self, frame: &[u8], arrival: EpochMs) -> RawDecision {
        if self.flood_filter.is_none() {
            let session: &'a Session = self.session;
            self.flood_filter = FloodFilter::open(&session.context, self.has_backlog(), arrival);
        }
        let filter = self.flood_filter.as_mut().filter(|_| !self.needs_check);
        filter.and_then(|it| it.decide(frame)).unwrap_or(RawDecision::Pass(None))
    }

    /// Handles a frame that has been read into its own buffer.
    fn handle_frame(
        &mut self,
        bytes: BytesMut,
        arrival: EpochMs,
        deadline: Deadline,
        reservation: Reservation,
    ) -> Result<FrameOutcome, CloseReason> {
        let decision = self.filter(&bytes, arrival);
        self.flood_filter = None;
        match decision {
            RawDecision::Rejected => Ok(FrameOutcome::Intercepted),
            RawDecision::Pass(hold) => self.dispatch(bytes, hold, arrival, deadline, reservation),
        }
    }

    /// Decodes a complete frame and passes it to the request handler, unless it is a `hold` that
    /// waits at the gate first.
    fn dispatch(
        &mut self,
        mut bytes: BytesMut,
        hold: Option<Box<UndecodedHold>>,
        arrival: EpochMs,
        deadline: Deadline,
        reservation: Reservation,
    ) -> Result<FrameOutcome, CloseReason> {
        let frame = Frame::take(&mut bytes).map_err(unreadable_error)?;
        let frame = frame.ok_or_else(|| unreadable_error("incomplete frame"))?;
        if let Some(hold) = hold {
            self.session.context.enqueue_undecoded(frame, *hold, arrival, deadline, reservation);
            return Ok(FrameOutcome::Intercepted);
        }
        let peek = HeaderPeek::parse(frame.serialize(), frame.header());
        let context = &self.session.context;
        let is_safe = |peek: HeaderPeek| local_requests::is_safe_to_relay(peek.code);
        let has_backlog = self.has_backlog();
        let guard = self.guard.as_ref().filter(|_| self.needs_check);
        let may_relay = || peek.is_some_and(is_safe) || context.admission.is_observe_mode();
        let forward = match Command::decode(&frame) {
            Ok(command) => {
                if let Some(Err(denial)) = guard.map(|it| it.check(&context.admission, &command)) {
                    context.deny(&command, &denial, reservation);
                    return Ok(FrameOutcome::Intercepted);
                }
                context.handle(command, arrival, deadline, reservation, has_backlog)
            }
            Err(_) if guard.is_none() && may_relay() => Some(Forward::Unchanged),
            Err(err) => self.reject_unreadable(&frame, &err, reservation).map(|()| None)?,
        };
        Ok(match forward {
            None => FrameOutcome::Intercepted,
            Some(Forward::Unchanged) => {
                self.session.track_relayed(peek, frame.header());
                FrameOutcome::Relay(frame)
            }
            Some(Forward::DelayedHalf(changed)) => {
                if let Some(peek) = peek {
                    self.session.track_request(peek, None);
                }
                changed.map_or(FrameOutcome::Relay(frame), |half| {
                    FrameOutcome::Replaced(half.encode())
                })
            }
        })
    }

    /// Rejects a frame that mentions a delay but has an invalid or ambiguous header, since relaying
    /// it could deliver it early. Closes the connection if no response can be addressed.
    fn reject_unreadable(
        &self,
        frame: &Frame,
        err: &HeaderError,
        reservation: Reservation,
    ) -> Result<(), CloseReason> {
        let (serialize, header) = (frame.serialize(), frame.header());
        let peek = HeaderPeek::parse(serialize, header).or_else(|| {
            // Brokers also accept uppercase keys such as `CODE`.
            if serialize == SerializeType::Json {
                HeaderPeek::parse(serialize, &header.to_ascii_lowercase())
            } else {
                None
            }
        });
        let Some(peek) = peek.filter(|peek| !peek.is_response()) else {
            return Err(unreadable_error(err));
        };
        let request = stub_request(peek, serialize);
        let remark = format!("{err}: cannot determine the requested delay; nothing was stored");
        let rejection = Rejection { code: MESSAGE_ILLEGAL, remark, why: why::UNREADABLE };
        self.session.context.reject(&request, &rejection, reservation);
        Ok(())
    }

    /// Responds with an error, because closing the connection would make the client retry.
    fn reject_oversized(&mut self, prefix: Prefix, peek: HeaderPeek, reservation: Reservation) {
        self.discard_remaining = prefix.frame_len();
        let remark = format!(
            "request of {} bytes exceeds the limit of {} (--max-frame); nothing was stored",
            prefix.frame_len(),
            frame::max_frame_size(),
        );
        let rejection = Rejection { code: MESSAGE_ILLEGAL, remark, why: why::ILLEGAL };
        self.session.context.reject(&stub_request(peek, prefix.serialize), &rejection, reservation);
    }

    fn protocol_error(&self, err: FrameError, bytes: &[u8]) -> CloseReason {
        let foreign = if self.has_valid_prefix { None } else { foreign_protocol(bytes) };
        let label = foreign.unwrap_or(match err {
            FrameError::TooLong(_) => "frame too long",
            FrameError::TooShort(_) => "frame too short",
            FrameError::HeaderTooLong { .. } => "header longer than its frame",
            FrameError::SerializeType(_) => "unknown serialize type",
        });
        CloseReason::Rejected { label, detail: err.to_string() }
    }
}

/// The next step for an oversized request; `None` if no response can be addressed.
fn oversized_step(bytes: &[u8]) -> Option<InboundStep> {
    let Some(prefix) = Prefix::parse_oversized(bytes).ok()? else {
        return Some(InboundStep::NeedMore);
    };
    let header_end = PREFIX_LEN + prefix.header_len;
    if header_end > CHUNK_BYTES {
        return None;
    }
    let Some(header) = bytes.get(PREFIX_LEN..header_end) else {
        return Some(InboundStep::NeedMore);
    };
    let peek = HeaderPeek::parse(prefix.serialize, header).filter(|peek| !peek.is_response())?;
    Some(InboundStep::Reject(prefix, peek))
}

/// Like [`Command::stub`], for a request that may be one-way.
fn stub_request(peek: HeaderPeek, serialize: SerializeType) -> Command {
    let mut request = Command::stub(peek.code, serialize, peek.opaque);
    request.header.flag = if peek.expects_response() { 0 } else { FLAG_ONEWAY };
    request
}

/// Reserves capacity to decode a frame that fits in a read buffer.
async fn reserve(session: &Session, len: usize) -> Reservation {
    let permit = response_permit(session).await;
    let budget = ReservedMemory::Small(session.shared.parts.budget.take(len).await);
    Reservation { budget, permit }
}

/// Precedes any memory, so that a client that does not read its responses holds none.
async fn response_permit(session: &Session) -> ResponsePermit {
    session.context.throttle.ready().await;
    session.responses.permit().await
}

/// The close reason for a possibly delayed send that can be neither decoded nor responded to.
fn unreadable_error(why: impl ToString) -> CloseReason {
    CloseReason::Rejected { label: "unreadable delayed send", detail: why.to_string() }
}

fn check_client_read(read: io::Result<usize>) -> Result<usize, CloseReason> {
    match read {
        Ok(0) => Err(CloseReason::Client(None)),
        Ok(n) => Ok(n),
        Err(err) => Err(CloseReason::Client(Some(err))),
    }
}

/// The part of a frame that may request a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DelayCandidate {
    Header,
    Body,
}

/// The part of the frame that may request a delay or refer to held messages. `None` means that the
/// frame is certainly safe to relay.
fn delay_candidate(
    serialize: SerializeType,
    header: &[u8],
    peek: Option<HeaderPeek>,
) -> Option<DelayCandidate> {
    let is_local_request = match peek {
        Some(peek) => local_requests::CODES.contains(&peek.code) && !peek.is_response(),
        None => scan::may_end_transaction(header),
    };
    let is_send = peek.is_some_and(|it| request::SENDS.contains(&it.code));
    let is_misspelled = |name: &[u8]| intended_name(name).is_some();
    if is_local_request
        || scan::may_ask_for_delay(serialize, header)
        || is_send && scan::any_property_name(serialize, header, is_misspelled)
    {
        Some(DelayCandidate::Header)
    } else if scan::may_be_batch(serialize, header) {
        Some(DelayCandidate::Body)
    } else {
        None
    }
}

fn body_has_delay(frame: &[u8], header_end: usize, len: usize) -> bool {
    let body = frame.get(header_end..len).unwrap_or_default();
    scan::body_names_a_delay(body) || batch_has_similar_name(body)
}
