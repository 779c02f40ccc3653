//! Receives a frame that may request a delay and extends beyond the current read.
//!
//! As much as a read buffer holds needs no reservation. A larger frame then waits for the
//! [frame memory](crate::session::frame_memory). A send that is to be held waits only briefly, and
//! is then rejected and discarded. Any other frame waits without a limit.

use std::pin::pin;

use futures_util::future::poll_immediate;
use tokio::time::{Instant, timeout_at};

use super::hold_detector::HoldDetector;
use super::partial_frame::{MAX_PAUSE, PartialFrame};
use super::{DelayCandidate, FrameOutcome, Inbound, body_has_delay, reserve, response_permit};
use crate::admission::topic_of;
use crate::overload::Busy;
use crate::remoting::command::Command;
use crate::remoting::frame::Prefix;
use crate::remoting::header_peek::HeaderPeek;
use crate::session::buffer_pool::CHUNK_BYTES;
use crate::session::connection::CloseReason;
use crate::session::frame_memory::{FrameKind, FramePermit};
use crate::session::response_queue::{Reservation, ReservedMemory, ResponsePermit};
use crate::util::deadline::{Deadline, REQUEST_TIME};
use crate::util::slowdown::RequestTimeout;

/// The end of a hold's time is for the gate and the disk, so it cannot be spent waiting for memory.
const TIME_TO_STORE: RequestTimeout = RequestTimeout::from_secs(1);

/// A frame that has frame memory.
struct LargeFrame {
    frame: PartialFrame,
    memory: FramePermit,
    /// `None` if the header is unreadable, or exceeds a read buffer.
    detector: Option<HoldDetector>,
}

/// Why a large frame is not received to its end.
enum Interruption {
    /// It is a hold, and must be rejected.
    NoMemory,
    Close(CloseReason),
}

impl From<CloseReason> for Interruption {
    fn from(reason: CloseReason) -> Self {
        Self::Close(reason)
    }
}

impl Inbound<'_> {
    pub(super) async fn buffer_frame(
        &mut self,
        prefix: Prefix,
        start: &[u8],
    ) -> Result<(), CloseReason> {
        let mut frame = PartialFrame::new(prefix, start, self.waiting_since);
        let end = prefix.frame_len().min(CHUNK_BYTES);
        while frame.bytes().len() < end {
            frame.await_data(&mut self.client, None).await?;
            frame.read(&mut self.client, end).await?;
            self.session.record_activity();
        }
        match frame.missing_len() {
            0 => self.finish_frame(frame, None).await,
            _ => self.buffer_large_frame(frame).await,
        }
    }

    async fn buffer_large_frame(&mut self, mut frame: PartialFrame) -> Result<(), CloseReason> {
        let (session, len) = (self.session, frame.prefix.frame_len());
        let paused_at = Instant::now();
        let permit = response_permit(session).await;
        let mut detector =
            frame.header().and_then(|it| HoldDetector::new(frame.prefix.serialize, it));
        let is_hold = detector.as_mut().is_some_and(|it| it.detect(frame.body(), &session.context));
        let memory = match detector.as_ref().map(|it| &it.request) {
            Some(send) if is_hold && !send.is_oneway() => {
                match self.take_for_hold(send, &frame).await {
                    Some(memory) => memory,
                    None => return self.reject_frame(send, frame, permit).await,
                }
            }
            request => {
                let topic = request.map(topic_of).cloned().unwrap_or_default();
                let kind = if is_hold { FrameKind::OneWay } else { FrameKind::Other };
                session.shared.frame_memory.take(&topic, kind, len).await
            }
        };
        frame.exclude_wait_since(paused_at);
        let mut large = LargeFrame { frame, memory, detector };
        let received = self.receive_large_frame(&mut large).await;
        let LargeFrame { frame, memory, detector } = large;
        match received {
            Ok(()) if frame.missing_len() > 0 => self.relay_frame(&frame).await,
            Ok(()) => {
                let budget = ReservedMemory::Large { _permit: Box::new(memory) };
                self.finish_frame(frame, Some(Reservation { budget, permit })).await
            }
            Err(Interruption::NoMemory) => {
                let Some(detector) = detector else { unreachable!("only a detector finds a hold") };
                self.reject_frame(&detector.request, frame, permit).await
            }
            Err(Interruption::Close(reason)) => Err(reason),
        }
    }

    /// Stops after a header that exceeds a read buffer, if that shows that the frame is relayed.
    async fn receive_large_frame(&mut self, large: &mut LargeFrame) -> Result<(), Interruption> {
        let (prefix, header_end) = (large.frame.prefix, large.frame.header_end());
        if header_end > CHUNK_BYTES {
            self.receive(large, header_end).await?;
            let (serialize, header) = (prefix.serialize, large.frame.header().unwrap_or_default());
            while let Some(key) = self.screen(serialize, header) {
                self.probe(key).await?;
            }
            if self.candidate(serialize, header, HeaderPeek::parse(serialize, header)).is_none() {
                return Ok(());
            }
        }
        self.receive(large, prefix.frame_len()).await
    }

    /// After a rejection, a connection does not wait again until that request's deadline. Otherwise
    /// the waits of its pipeline would add up, and hold up its relayed requests.
    async fn take_for_hold(&mut self, send: &Command, frame: &PartialFrame) -> Option<FramePermit> {
        let session = self.session;
        let memory = &session.shared.frame_memory;
        let mut permit =
            pin!(memory.take(topic_of(send), FrameKind::Hold, frame.prefix.frame_len()));
        if self.rejected_hold_deadline.is_some_and(|it| !it.has_passed()) {
            return poll_immediate(permit).await;
        }
        let deadline = Deadline::from_arrival(frame.started_at);
        let wait_limit = deadline.leaving(TIME_TO_STORE);
        // By then, stalled senders have given up their memory.
        let mut check_at = Instant::now() + 2 * MAX_PAUSE.get();
        loop {
            if let Ok(permit) = timeout_at(wait_limit.cap(check_at), permit.as_mut()).await {
                return Some(permit);
            }
            // Behind slow links, the hold probably needs its time for one too.
            if wait_limit.has_passed() || memory.is_held_by_slow_links() {
                self.rejected_hold_deadline = Some(deadline);
                return None;
            }
            check_at = Instant::now() + MAX_PAUSE.get();
        }
    }

    /// Receives the frame up to the length `end`.
    async fn receive(&mut self, large: &mut LargeFrame, end: usize) -> Result<(), Interruption> {
        let mut check_at = large.frame.next_check();
        while large.frame.bytes().len() < end {
            if large.frame.await_data(&mut self.client, Some(check_at)).await? {
                let paused_at = Instant::now();
                large.memory.restore().await;
                large.frame.exclude_wait_since(paused_at);
                large.frame.read(&mut self.client, end).await?;
                self.session.record_activity();
                self.reclassify_batch(large).await?;
            }
            // After the read, so that a pause of the proxy does not look like one of the sender.
            if Instant::now() >= check_at && large.frame.bytes().len() < end {
                check_at = large.frame.next_check();
                if large.frame.transmission_time() >= MAX_PAUSE.get() {
                    large.memory.record_slow_link();
                }
                large.yield_if_stalled()?;
            }
        }
        Ok(())
    }

    /// Moves a batch to the memory of holds once one of its messages has a delay.
    async fn reclassify_batch(&mut self, large: &mut LargeFrame) -> Result<(), Interruption> {
        if large.memory.kind() == FrameKind::Other
            && let Some(detector) = &mut large.detector
            && detector.is_batch()
            && !detector.request.is_oneway()
            && detector.detect(large.frame.body(), &self.session.context)
        {
            let paused_at = Instant::now();
            if large.frame.deadline().has_passed() {
                return Err(Interruption::NoMemory);
            }
            let memory = self.take_for_hold(&detector.request, &large.frame).await;
            large.memory = memory.ok_or(Interruption::NoMemory)?;
            large.frame.exclude_wait_since(paused_at);
        }
        Ok(())
    }

    /// Responds at once, and discards the rest of the frame as it arrives.
    async fn reject_frame(
        &mut self,
        send: &Command,
        frame: PartialFrame,
        permit: ResponsePermit,
    ) -> Result<(), CloseReason> {
        self.discard_remaining = frame.missing_len();
        let (context, busy) = (&self.session.context, Busy::Overloaded);
        context.shared.request_gate.report_rejections(topic_of(send), &context.client_ip, busy, 1);
        let budget = ReservedMemory::Small(context.shared.parts.budget.take(0).await);
        context.reject(send, &busy.into(), Reservation { budget, permit });
        Ok(())
    }

    /// Relays what has been received. The rest is streamed.
    async fn relay_frame(&mut self, frame: &PartialFrame) -> Result<(), CloseReason> {
        let header = frame.header().unwrap_or_default();
        self.session.track_relayed(HeaderPeek::parse(frame.prefix.serialize, header), header);
        self.relay_remaining = frame.missing_len();
        self.write(frame.bytes()).await
    }

    /// Relays or handles a complete frame. A small one has no reservation yet.
    async fn finish_frame(
        &mut self,
        frame: PartialFrame,
        reservation: Option<Reservation>,
    ) -> Result<(), CloseReason> {
        let arrival = self.session.shared.parts.clock.wall_ms();
        let (serialize, len) = (frame.prefix.serialize, frame.prefix.frame_len());
        let header = frame.header().unwrap_or_default();
        let candidate = self.candidate(serialize, header, HeaderPeek::parse(serialize, header));
        let needs_decoding = candidate.is_some_and(|it| {
            it == DelayCandidate::Header || body_has_delay(frame.bytes(), frame.header_end(), len)
        });
        if !needs_decoding {
            return self.relay_frame(&frame).await;
        }
        let deadline = frame.deadline();
        let reservation = match reservation {
            Some(reservation) => reservation,
            None => reserve(self.session, len).await,
        };
        match self.handle_frame(frame.into_bytes(), arrival, deadline, reservation)? {
            FrameOutcome::Relay(frame) => self.write(frame.bytes()).await,
            FrameOutcome::Replaced(frame) => self.write(&frame).await,
            FrameOutcome::Intercepted => Ok(()),
        }
    }
}

impl LargeFrame {
    /// If the sender has stalled and others need its memory, a hold is rejected. Any other frame
    /// keeps what it has received, until its client has timed out.
    fn yield_if_stalled(&mut self) -> Result<(), Interruption> {
        let pause = self.frame.time_without_progress();
        if pause < MAX_PAUSE.get() || !self.memory.is_needed() {
            return Ok(());
        }
        if self.memory.kind() == FrameKind::Hold {
            return Err(Interruption::NoMemory);
        }
        if pause >= REQUEST_TIME.get() {
            return Err(CloseReason::Stalled.into());
        }
        self.frame.shrink();
        self.memory.shrink_to(self.frame.bytes().len());
        Ok(())
    }
}
