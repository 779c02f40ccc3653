//! Client to broker: intercepts frames that may request a delay, and relays all others.
//!
//! A relayed frame is streamed once its header has been scanned, and all relayed frames of one read
//! go out in one write. A frame that may request a delay is buffered under the memory budget and
//! classified by [`crate::intercept`]. Owns the client's read half and the broker's write half.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};

use super::buffer_pool::{CHUNK, Chunk, read_now};
use super::connection::{Ended, ProtocolError, Session};
use super::handler::Forward;
use super::response_queue::Reservation;
use crate::admission::Rejection;
use crate::clock::EpochMs;
use crate::metrics::why;
use crate::net::stream::{ReadSide, WriteSide};
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::frame::{
    self, Frame, FrameError, PREFIX_LEN, Prefix, SerializeType, foreign_protocol,
};
use crate::remoting::header::{FLAG_ONEWAY, HeaderError};
use crate::remoting::header_peek::Numbers;
use crate::remoting::scan;
use crate::session::local_requests;

/// The total time limit for receiving a frame that has reserved memory budget. By then its client
/// has timed out, and other frames may be waiting for the budget.
const STALLED: Duration = Duration::from_secs(30);

/// The direction from client to broker.
pub(super) struct Inbound<'a> {
    session: &'a Session,
    client: ReadSide<'a>,
    broker: WriteSide<'a>,
    /// Remaining bytes of the frame being relayed.
    body_left: usize,
    /// Remaining bytes of an oversized frame being discarded.
    dropped_left: usize,
    /// The start of a frame whose header is not complete; shorter than a chunk.
    begun: Vec<u8>,
    /// Whether this connection has sent a valid frame prefix.
    spoke: bool,
}

/// The next action for the buffered bytes.
enum Step {
    /// Relay this many bytes to the broker.
    Pass(usize),
    /// The buffer is empty or has an incomplete header.
    More,
    /// Decode and handle a complete frame.
    Judge(Prefix),
    /// Read the rest of the frame into its own buffer.
    Collect(Prefix),
    /// Reject an oversized request.
    Refuse(Prefix, Numbers),
    /// Discard this many bytes of an oversized request.
    Drop(usize),
}

/// The part of a frame that may request a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    Header,
    Body,
}

/// The result of handling a decoded frame.
enum Fate {
    Relay(Frame),
    /// Send these bytes to the broker instead.
    Replaced(Bytes),
    Taken,
}

impl<'a> Inbound<'a> {
    pub(super) fn new(session: &'a Session, client: ReadSide<'a>, broker: WriteSide<'a>) -> Self {
        Self {
            session,
            client,
            broker,
            body_left: 0,
            dropped_left: 0,
            begun: Vec::new(),
            spoke: false,
        }
    }

    /// Returns `Err` if either side disconnects or the client sends invalid data. After a halt,
    /// returns `Ok` at the next frame boundary.
    pub(super) async fn run(mut self) -> Result<(), Ended> {
        let mut halted = pin!(self.session.halted());
        let mut halts = false;
        loop {
            if halts && self.between_frames() {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.client.readable() => {}
                () = &mut halted, if !halts => {
                    halts = true;
                    continue;
                }
            }
            self.read(halts).await?;
        }
    }

    fn between_frames(&self) -> bool {
        self.body_left + self.dropped_left == 0 && self.begun.is_empty()
    }

    async fn read(&mut self, halts: bool) -> Result<(), Ended> {
        let mut chunk = Chunk::take();
        let begun = self.begun.len();
        let end = if halts { (begun + self.missing()).min(CHUNK) } else { CHUNK };
        let into = chunk.get_mut(begun..end).unwrap_or_default();
        let n = match read_now(&mut self.client, into).await {
            None => return Ok(()),
            Some(read) => received(read)?,
        };
        self.session.heard();
        if let Some(start) = chunk.get_mut(..begun) {
            start.copy_from_slice(&self.begun);
        }
        self.begun = Vec::new();
        self.walk(&mut chunk, begun + n).await
    }

    /// Bytes to the end of the current prefix, header or body. After a halt, this limits each read
    /// so that it cannot reach into the next frame.
    fn missing(&self) -> usize {
        if self.body_left + self.dropped_left > 0 {
            return self.body_left + self.dropped_left;
        }
        match Prefix::parse(&self.begun) {
            Ok(Some(prefix)) => PREFIX_LEN + prefix.header_len,
            _ => PREFIX_LEN,
        }
        .saturating_sub(self.begun.len())
        .max(1)
    }

    /// Processes the first `filled` bytes of the chunk. Relayed frames are compacted at its front,
    /// so they go out in one write even with held frames in between.
    async fn walk(&mut self, chunk: &mut Chunk, filled: usize) -> Result<(), Ended> {
        let mut relayed = 0;
        let mut at = 0;
        let mut arrival = None;
        loop {
            let rest = chunk.get(at..filled).unwrap_or_default();
            let step = match self.step(rest) {
                Ok(step) => step,
                Err(rejected) => {
                    self.flush(chunk, &mut relayed).await?;
                    return Err(rejected);
                }
            };
            let len = match step {
                Step::More => {
                    self.begun = rest.to_vec();
                    return self.flush(chunk, &mut relayed).await;
                }
                Step::Collect(prefix) => {
                    self.flush(chunk, &mut relayed).await?;
                    let begun = chunk.get(at..filled).unwrap_or_default();
                    return self.collect(prefix, begun).await;
                }
                Step::Judge(prefix) => {
                    let len = prefix.frame_len();
                    let arrival = *arrival.get_or_insert_with(|| self.session.wall_ms());
                    let reservation = self.reserved(len, chunk, &mut relayed).await?;
                    let whole = BytesMut::from(chunk.get(at..at + len).unwrap_or_default());
                    match self.judge(whole, arrival, reservation) {
                        Ok(Fate::Relay(_)) => len,
                        Ok(Fate::Taken) => {
                            at += len;
                            continue;
                        }
                        Ok(Fate::Replaced(frame)) => {
                            self.flush(chunk, &mut relayed).await?;
                            self.write(&frame).await?;
                            at += len;
                            continue;
                        }
                        Err(ended) => {
                            self.flush(chunk, &mut relayed).await?;
                            return Err(ended);
                        }
                    }
                }
                Step::Refuse(prefix, numbers) => {
                    let reservation = self.reserved(0, chunk, &mut relayed).await?;
                    self.refuse_too_long(prefix, numbers, reservation);
                    continue;
                }
                Step::Drop(len) => {
                    at += len;
                    continue;
                }
                Step::Pass(len) => len,
            };
            if at > relayed {
                chunk.copy_within(at..at + len, relayed);
            }
            at += len;
            relayed += len;
        }
    }

    fn step(&mut self, bytes: &[u8]) -> Result<Step, Ended> {
        if self.body_left > 0 {
            let len = self.body_left.min(bytes.len());
            self.body_left -= len;
            return Ok(if len == 0 { Step::More } else { Step::Pass(len) });
        }
        if self.dropped_left > 0 {
            let len = self.dropped_left.min(bytes.len());
            self.dropped_left -= len;
            return Ok(if len == 0 { Step::More } else { Step::Drop(len) });
        }
        let prefix = match Prefix::parse(bytes) {
            Ok(Some(prefix)) => prefix,
            Ok(None) => return Ok(Step::More),
            Err(err) => return too_long(bytes).ok_or_else(|| self.reject(err, bytes)),
        };
        self.spoke = true;
        let head = PREFIX_LEN + prefix.header_len;
        if head > CHUNK {
            return Ok(Step::Collect(prefix));
        }
        let Some(header) = bytes.get(PREFIX_LEN..head) else {
            return Ok(Step::More);
        };
        let len = prefix.frame_len();
        let here = len.min(bytes.len());
        let numbers = Numbers::of(prefix.serialize, header);
        match doubt(prefix.serialize, header, numbers) {
            None => self.body_left = len - here,
            Some(_) if here < len => return Ok(Step::Collect(prefix)),
            Some(Doubt::Body) if !body_names_a_delay(bytes, head, len) => {}
            Some(_) => return Ok(Step::Judge(prefix)),
        }
        self.session.relays(numbers, header);
        Ok(Step::Pass(here))
    }

    async fn flush(&mut self, chunk: &Chunk, relayed: &mut usize) -> Result<(), Ended> {
        let len = std::mem::take(relayed);
        self.write(chunk.get(..len).unwrap_or_default()).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Ended> {
        self.broker.write_all(bytes).await.map_err(|err| Ended::Broker(Some(err)))
    }

    /// Reserves capacity to decode a frame. If that has to wait, flushes the relayed bytes first.
    async fn reserved(
        &mut self,
        len: usize,
        chunk: &Chunk,
        relayed: &mut usize,
    ) -> Result<Reservation, Ended> {
        let mut reservation = pin!(reserve(self.session, len));
        if let Some(at_once) = poll_once(reservation.as_mut()).await {
            return Ok(at_once);
        }
        self.flush(chunk, relayed).await?;
        Ok(reservation.await)
    }

    /// Reads a frame that extends beyond the chunk. The body is only buffered if the frame may
    /// request a delay. Budget is reserved for the whole frame at once, since partial reservations
    /// could deadlock.
    async fn collect(&mut self, prefix: Prefix, begun: &[u8]) -> Result<(), Ended> {
        let reservation = reserve(self.session, prefix.frame_len()).await;
        let whole_by = Instant::now() + STALLED;
        let head = PREFIX_LEN + prefix.header_len;
        let len = prefix.frame_len();
        let mut bytes = BytesMut::from(begun);
        self.read_up_to(&mut bytes, head, whole_by).await?;
        let header = bytes.get(PREFIX_LEN..head).unwrap_or_default();
        let numbers = Numbers::of(prefix.serialize, header);
        let Some(doubt) = doubt(prefix.serialize, header, numbers) else {
            self.session.relays(numbers, header);
            self.body_left = len - bytes.len();
            return self.write(&bytes).await;
        };
        bytes.reserve(len - bytes.len());
        self.read_up_to(&mut bytes, len, whole_by).await?;
        let arrival = self.session.wall_ms();
        if doubt == Doubt::Body && !body_names_a_delay(&bytes, head, len) {
            let header = bytes.get(PREFIX_LEN..head).unwrap_or_default();
            self.session.relays(numbers, header);
            return self.write(&bytes).await;
        }
        match self.judge(bytes, arrival, reservation)? {
            Fate::Relay(frame) => self.write(frame.bytes()).await,
            Fate::Replaced(frame) => self.write(&frame).await,
            Fate::Taken => Ok(()),
        }
    }

    async fn read_up_to(
        &mut self,
        frame: &mut BytesMut,
        len: usize,
        whole_by: Instant,
    ) -> Result<(), Ended> {
        while frame.len() < len {
            let left = len - frame.len();
            let mut rest = (&mut *frame).limit(left);
            let read = self.client.read_buf(&mut rest);
            received(timeout_at(whole_by, read).await.map_err(|_| Ended::Stalled)?)?;
            self.session.heard();
        }
        Ok(())
    }

    /// Decodes a complete frame and passes it to the request handler.
    fn judge(
        &mut self,
        mut bytes: BytesMut,
        arrival: EpochMs,
        reservation: Reservation,
    ) -> Result<Fate, Ended> {
        let frame = match Frame::take(&mut bytes) {
            Ok(Some(frame)) => frame,
            Ok(None) => return Err(unreadable("incomplete frame")),
            Err(err) => return Err(unreadable(err)),
        };
        let numbers = Numbers::of(frame.serialize(), frame.header());
        let command = match Command::decode(&frame) {
            Ok(command) => command,
            // A query is safe to relay: it cannot cause an early delivery.
            Err(_) if numbers.is_some_and(|numbers| local_requests::only_looks(numbers.code)) => {
                self.session.relays(numbers, frame.header());
                return Ok(Fate::Relay(frame));
            }
            Err(_) if self.session.context.admission.only_observes() => {
                self.session.relays(numbers, frame.header());
                return Ok(Fate::Relay(frame));
            }
            Err(err) => return self.unread(&frame, &err, reservation).map(|()| Fate::Taken),
        };
        Ok(match self.session.context.handle(command, arrival, reservation) {
            None => Fate::Taken,
            Some(Forward::Unchanged) => {
                self.session.relays(numbers, frame.header());
                Fate::Relay(frame)
            }
            Some(Forward::DelayedHalf(changed)) => {
                if let Some(numbers) = numbers {
                    self.session.awaits(numbers, None);
                }
                changed.map_or(Fate::Relay(frame), |half| Fate::Replaced(half.encode()))
            }
        })
    }

    /// Rejects a frame that mentions a delay but has an invalid or ambiguous header, since relaying
    /// it could deliver it early. Closes the connection if no response can be addressed.
    fn unread(
        &self,
        frame: &Frame,
        err: &HeaderError,
        reservation: Reservation,
    ) -> Result<(), Ended> {
        let (serialize, header) = (frame.serialize(), frame.header());
        let numbers = Numbers::of(serialize, header).or_else(|| {
            // Brokers also accept uppercase keys such as `CODE`.
            let is_text = serialize == SerializeType::Json;
            is_text.then(|| Numbers::of(serialize, &header.to_ascii_lowercase())).flatten()
        });
        let Some(numbers) = numbers.filter(|numbers| !numbers.is_answer()) else {
            return Err(unreadable(err));
        };
        let request = bare(numbers, serialize);
        let remark = format!("{err}: cannot determine the requested delay; nothing was stored");
        let rejection = Rejection { code: MESSAGE_ILLEGAL, remark, why: why::UNREADABLE };
        self.session.context.reject(&request, &rejection, reservation);
        Ok(())
    }

    /// Responds with an error, because closing the connection would make the client retry.
    fn refuse_too_long(&mut self, prefix: Prefix, numbers: Numbers, reservation: Reservation) {
        self.dropped_left = prefix.frame_len();
        let remark = format!(
            "request of {} bytes exceeds the limit of {} (--max-frame); nothing was stored",
            prefix.frame_len(),
            frame::largest(),
        );
        let rejection = Rejection { code: MESSAGE_ILLEGAL, remark, why: why::ILLEGAL };
        self.session.context.reject(&bare(numbers, prefix.serialize), &rejection, reservation);
    }

    fn reject(&self, err: FrameError, bytes: &[u8]) -> Ended {
        let foreign = (!self.spoke).then(|| foreign_protocol(bytes)).flatten();
        let guess = foreign.unwrap_or(match err {
            FrameError::TooLong(_) => "frame too long",
            FrameError::TooShort(_) => "frame too short",
            FrameError::HeaderTooLong { .. } => "header longer than its frame",
            FrameError::SerializeType(_) => "unknown serialize type",
        });
        Ended::Rejected(ProtocolError { guess, detail: err.to_string() })
    }
}

/// The next step for an oversized request; `None` if no response can be addressed.
fn too_long(bytes: &[u8]) -> Option<Step> {
    let Some(prefix) = Prefix::parse_too_long(bytes).ok()? else { return Some(Step::More) };
    let head = PREFIX_LEN + prefix.header_len;
    if head > CHUNK {
        return None;
    }
    let Some(header) = bytes.get(PREFIX_LEN..head) else { return Some(Step::More) };
    let numbers = Numbers::of(prefix.serialize, header).filter(|numbers| !numbers.is_answer())?;
    Some(Step::Refuse(prefix, numbers))
}

/// A request with just enough fields to build a response.
fn bare(numbers: Numbers, serialize: SerializeType) -> Command {
    let mut request = Command::request(numbers.code, &[], Bytes::new());
    request.serialize = serialize;
    request.header.opaque = numbers.opaque;
    request.header.flag = if numbers.wants_answer() { 0 } else { FLAG_ONEWAY };
    request
}

/// Takes the permit first, so that a client that does not read its responses holds no budget.
async fn reserve(session: &Session, len: usize) -> Reservation {
    let permit = session.outbox.permit().await;
    let spent = session.shared.budget.take(len).await;
    Reservation { spent, permit }
}

/// Returns the future's output if it is ready now.
async fn poll_once<F: Future>(mut future: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// The part of the frame that may request a delay or refer to held messages. `None` means that the
/// frame is certainly safe to relay.
fn doubt(serialize: SerializeType, header: &[u8], numbers: Option<Numbers>) -> Option<Doubt> {
    let asks = match numbers {
        Some(numbers) => local_requests::CODES.contains(&numbers.code) && !numbers.is_answer(),
        None => scan::may_end_transaction(header),
    };
    if asks || scan::may_ask_for_delay(serialize, header) {
        Some(Doubt::Header)
    } else {
        scan::may_be_batch(serialize, header).then_some(Doubt::Body)
    }
}

fn body_names_a_delay(frame: &[u8], head: usize, len: usize) -> bool {
    scan::body_names_a_delay(frame.get(head..len).unwrap_or_default())
}

/// The close reason for a possibly delayed send that can be neither decoded nor responded to.
fn unreadable(why: impl ToString) -> Ended {
    Ended::Rejected(ProtocolError { guess: "unreadable delayed send", detail: why.to_string() })
}

fn received(read: io::Result<usize>) -> Result<usize, Ended> {
    match read {
        Ok(0) => Err(Ended::Client(None)),
        Ok(n) => Ok(n),
        Err(err) => Err(Ended::Client(Some(err))),
    }
}
