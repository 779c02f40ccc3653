//! Broker to client: streams the broker's bytes, and inserts the proxy's responses between frames.
//!
//! Broker frames are only parsed far enough to find their boundaries and match them to requests.
//! Owns the broker's read half and the client's write half.

use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use super::buffer_pool::{Chunk, read_now};
use super::connection::{Ended, Session};
use super::frame_tracker::Frames;
use super::response_queue::{Answer, Owed};
use crate::metrics::Why;
use crate::net::stream::{ReadSide, WriteSide};
use crate::store::Outcome;

/// Responses are combined into writes of about this size.
const GATHER: usize = 64 * 1024;

/// The direction from broker to client.
pub(super) struct Outbound<'a> {
    session: &'a Session,
    broker: ReadSide<'a>,
    client: WriteSide<'a>,
    frames: Frames,
}

impl<'a> Outbound<'a> {
    pub(super) fn new(session: &'a Session, broker: ReadSide<'a>, client: WriteSide<'a>) -> Self {
        Self { session, broker, client, frames: Frames::default() }
    }

    /// Runs until the client disconnects, or until reading has stopped and the client has all its
    /// responses: the proxy's, and the broker's while it is still connected.
    pub(super) async fn run(mut self) -> Ended {
        let mut broker_gone = None;
        loop {
            let mut given_up = None;
            if self.session.outbox.is_drained() {
                if let Some(ended) = broker_gone {
                    return ended;
                }
                given_up = self.session.awaits_for();
                if given_up.is_none() && self.frames.between() {
                    return Ended::Drained;
                }
            }
            // Biased, so that a broker response wins over a timeout that is ready at the same time.
            // The proxy's own responses are written below in every case.
            tokio::select! {
                biased;
                () = self.broker.readable(), if broker_gone.is_none() => {
                    match self.relay().await {
                        Ok(()) => {}
                        Err(ended @ Ended::Broker(_)) if self.frames.between() => {
                            broker_gone = Some(ended);
                            self.session.halt();
                        }
                        Err(ended) => return ended,
                    }
                }
                () = self.session.outbox.rung() => {}
                () = after(given_up) => {}
            }
            if self.session.outbox.any()
                && self.frames.between()
                && let Err(ended) = self.answer().await
            {
                return ended;
            }
        }
    }

    /// Relays the available bytes, inserting queued responses at the last frame boundary.
    async fn relay(&mut self) -> Result<(), Ended> {
        let mut chunk = Chunk::take();
        let n = match read_now(&mut self.broker, &mut chunk).await {
            None => return Ok(()),
            Some(Ok(0)) => return Err(Ended::Broker(None)),
            Some(Ok(n)) => n,
            Some(Err(err)) => return Err(Ended::Broker(Some(err))),
        };
        self.session.heard();
        let bytes = chunk.get(..n).unwrap_or_default();
        let session = self.session;
        let last_end = self.frames.pass(bytes, |numbers, head| {
            if let Some(key) = session.awaited.answered(numbers) {
                session.note_plain_half(key, head);
            }
        });
        match last_end {
            Some(at) if at < n && self.session.outbox.any() => {
                let (whole, begun) = bytes.split_at(at);
                self.write(whole).await?;
                self.answer().await?;
                self.write(begun).await
            }
            _ => self.write(bytes).await,
        }
    }

    /// Writes all queued responses, in batches.
    async fn answer(&mut self) -> Result<(), Ended> {
        let mut frames = Vec::new();
        // Keep the permits until the write completes, as backpressure on a slow client.
        let mut unwritten = Vec::new();
        for owed in self.session.outbox.take() {
            self.encode(&owed, &mut frames);
            unwritten.push(owed);
            if frames.len() >= GATHER {
                self.write(&frames).await?;
                frames.clear();
                unwritten.clear();
            }
        }
        self.write(&frames).await
    }

    fn encode(&self, owed: &Owed, frames: &mut Vec<u8>) {
        let (pending, outcomes) = match &owed.answer {
            Answer::Frame { frame, .. } => {
                return frames.extend_from_slice(frame);
            }
            Answer::Held { pending, outcome } => (pending, std::slice::from_ref(outcome)),
            Answer::AllHeld { pending, outcomes } => (pending, &outcomes[..]),
        };
        if !pending.write_answer(outcomes, frames)
            && let Some(Outcome::Refused(err)) = outcomes.first()
        {
            let why = "not held";
            let dropped = &self.session.shared.metrics.intercept_dropped;
            dropped.get_or_create(&Why { why }).inc();
            if let Some(unlogged) = self.session.may_log(why) {
                let client = &self.session.client;
                tracing::warn!(client, %err, unlogged, "one-way delayed send dropped");
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Ended> {
        self.client.write_all(bytes).await.map_err(|err| Ended::Client(Some(err)))
    }
}

async fn after(pause: Option<Duration>) {
    match pause {
        Some(pause) => sleep(pause).await,
        None => pending().await,
    }
}
