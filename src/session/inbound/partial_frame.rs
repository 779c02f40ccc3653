//! A frame that is being received, and the progress of its sender.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::poll_immediate;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};

use super::check_client_read;
use crate::net::stream::ReadSide;
use crate::remoting::frame::{PREFIX_LEN, Prefix};
use crate::session::connection::CloseReason;
use crate::session::handler::WRITE_RESERVE;
use crate::util::deadline::{Deadline, REQUEST_TIME};
use crate::util::slowdown::RequestTimeout;

/// Fewer bytes than this are no progress, so that a trickle counts as a stall.
const PROGRESS_BYTES: usize = 16 * 1024;
/// A connection is closed when its frame has made no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A shorter pause of a sender is normal. It covers one TCP retransmission.
pub(super) const MAX_PAUSE: RequestTimeout = RequestTimeout::from_millis(250);

pub(super) struct PartialFrame {
    pub(super) prefix: Prefix,
    bytes: Vec<u8>,
    pub(super) started_at: Instant,
    /// For how long the proxy has kept the sender waiting.
    waited: Duration,
    progressed_at: Instant,
    /// The received length at `progressed_at`.
    progressed_len: usize,
}

impl PartialFrame {
    /// `waiting_since` is when `start` arrived, if the proxy could not read it at once.
    pub(super) fn new(prefix: Prefix, start: &[u8], waiting_since: Option<Instant>) -> Self {
        let now = Instant::now();
        let started_at = waiting_since.unwrap_or(now);
        Self {
            prefix,
            bytes: start.to_vec(),
            started_at,
            waited: now - started_at,
            progressed_at: now,
            progressed_len: start.len(),
        }
    }

    /// What has been received.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn missing_len(&self) -> usize {
        self.prefix.frame_len() - self.bytes.len()
    }

    pub(super) fn header_end(&self) -> usize {
        PREFIX_LEN + self.prefix.header_len
    }

    /// `None` until it is complete.
    pub(super) fn header(&self) -> Option<&[u8]> {
        self.bytes.get(PREFIX_LEN..self.header_end())
    }

    /// The part that has been received.
    pub(super) fn body(&self) -> &[u8] {
        self.bytes.get(self.header_end()..).unwrap_or_default()
    }

    pub(super) fn into_bytes(self) -> BytesMut {
        Bytes::from(self.bytes).into()
    }

    /// Frees the memory for the bytes that are missing.
    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    pub(super) fn time_without_progress(&self) -> Duration {
        self.progressed_at.elapsed()
    }

    /// When the sender will have paused for too long, or else when to look at it again.
    pub(super) fn next_check(&self) -> Instant {
        let (paused_at, now) = (self.progressed_at + MAX_PAUSE.get(), Instant::now());
        if paused_at > now { paused_at } else { now + MAX_PAUSE.get() }
    }

    /// The time since `start` was the proxy's, and does not count against the sender.
    pub(super) fn exclude_wait_since(&mut self, start: Instant) {
        let wait = start.elapsed();
        self.waited += wait;
        self.progressed_at += wait;
    }

    pub(super) fn transmission_time(&self) -> Duration {
        self.started_at.elapsed().saturating_sub(self.waited)
    }

    /// The deadline, if the frame ends now. A slow link alone must not get it rejected, because its
    /// client may have a long timeout. So the transmission counts only if the proxy has added a
    /// wait, without which a client with the default timeout could have succeeded.
    pub(super) fn deadline(&self) -> Deadline {
        let counts =
            self.waited >= WRITE_RESERVE.get() && self.transmission_time() < REQUEST_TIME.get();
        Deadline::from_arrival(if counts { self.started_at } else { Instant::now() })
    }

    /// Waits for data. Returns false if there is none by `limit`.
    pub(super) async fn await_data(
        &self,
        client: &mut ReadSide<'_>,
        limit: Option<Instant>,
    ) -> Result<bool, CloseReason> {
        let stalled_at = self.progressed_at + STALL_TIMEOUT;
        let until = limit.map_or(stalled_at, |it| it.min(stalled_at));
        match timeout_at(until, client.readable()).await {
            Ok(()) => Ok(true),
            Err(_) if until < stalled_at => Ok(false),
            Err(_) => Err(CloseReason::Stalled),
        }
    }

    /// Reads the available data, but not beyond the length `end`.
    pub(super) async fn read(
        &mut self,
        client: &mut ReadSide<'_>,
        end: usize,
    ) -> Result<(), CloseReason> {
        let wanted = end - self.bytes.len();
        self.bytes.reserve_exact(wanted);
        let mut rest = (&mut self.bytes).limit(wanted);
        if let Some(read) = poll_immediate(client.read_buf(&mut rest)).await {
            check_client_read(read)?;
        }
        if self.bytes.len() >= self.progressed_len + PROGRESS_BYTES {
            (self.progressed_at, self.progressed_len) = (Instant::now(), self.bytes.len());
        }
        Ok(())
    }
}
