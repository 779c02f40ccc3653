//! The connection state that both relay directions share, and the reasons for closing.

use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::broker_port::Port;
use super::context::RequestContext;
use super::frame_tracker::Head;
use super::in_flight::Awaited;
use super::response_queue::Outbox;
use crate::admission::Admission;
use crate::clock::EpochMs;
use crate::remoting::code::{request, response};
use crate::remoting::header::Header;
use crate::remoting::header_peek::Numbers;
use crate::remoting::{message_id, scan};
use crate::session::local_requests::relayed_half_cache::{ConnectionToken, KeyHash};
use crate::shutdown::Stage;

/// Closes a session that is idle in both directions. A live broker closes it after 120 s.
const SILENCE: Duration = Duration::from_secs(150);
/// Time for in-flight requests after one side closes, so that the session ends within a second.
pub(super) const LAST_WORDS: Duration = Duration::from_millis(500);

/// The state that both directions share.
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) door: Arc<Port>,
    /// Address of the client, as text.
    pub(super) client: String,
    pub(super) outbox: Arc<Outbox>,
    pub(super) context: Arc<RequestContext>,
    token: ConnectionToken,
    pub(super) awaited: Awaited,
    halt: CancellationToken,
    opened: Instant,
    last_read_ms: AtomicU64,
}

/// Why a session closed.
#[derive(Debug)]
pub(super) enum Ended {
    /// The client closed (`None`) or its connection failed.
    Client(Option<io::Error>),
    /// The broker closed (`None`) or its connection failed.
    Broker(Option<io::Error>),
    /// The broker closed an idle VIP connection. The client stays connected.
    Outlived,
    /// There is no broker, or it cannot be reached.
    Down,
    /// The client sent invalid data.
    Rejected(ProtocolError),
    /// A frame that had reserved memory budget was not received in time.
    Stalled,
    /// Graceful shutdown: every accepted request has its response.
    Drained,
    /// The shutdown timeout expired.
    Cut,
    /// The broker's address changed.
    Moved,
    /// Neither side sent data for [`IDLE_TIMEOUT`].
    Silent,
}

impl Session {
    pub(super) fn new(
        shared: Arc<Shared>,
        door: Arc<Port>,
        peer: SocketAddr,
        local: IpAddr,
    ) -> Self {
        let (client, outbox) = (peer.to_string(), Outbox::new());
        let admission = Arc::new(Admission {
            acl: shared.acl.clone(),
            adoption: Arc::clone(&shared.adoption),
            broker: door.broker.clone(),
            state: shared.brokers.as_ref().map(|brokers| brokers.get(&door.broker)),
            client: client.clone(),
        });
        let context = Arc::new(RequestContext {
            shared: Arc::clone(&shared),
            door: Arc::clone(&door),
            host: door.host.unwrap_or(local),
            outbox: Arc::clone(&outbox),
            admission,
            sequencer: Default::default(),
        });
        Self {
            shared,
            door,
            client,
            outbox,
            context,
            token: ConnectionToken::default(),
            awaited: Awaited::default(),
            halt: CancellationToken::new(),
            opened: Instant::now(),
            last_read_ms: AtomicU64::new(0),
        }
    }

    /// Resets the idle timer after a read from either side.
    pub(super) fn heard(&self) {
        self.last_read_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Tracks a client frame that is relayed unchanged.
    pub(super) fn relays(&self, numbers: Option<Numbers>, header: &[u8]) {
        if let Some(numbers) = numbers {
            let is_half = request::SENDS.contains(&numbers.code) && scan::may_be_half(header);
            let requests = self.shared.requests.as_ref().filter(|_| is_half);
            let key = requests.and_then(|it| Some(it.plain_halves.hash(scan::unique_key(header)?)));
            self.awaits(numbers, key);
        }
    }

    /// Caches the broker's response to a relayed half message, so its commit can be relayed too.
    pub(super) fn note_plain_half(&self, key: KeyHash, head: Head<'_>) {
        let Some(requests) = &self.shared.requests else { return };
        let Ok(header) = Header::decode(head.serialize, head.bytes) else { return };
        let id = header.ext.get("msgId").and_then(|id| std::str::from_utf8(id).ok());
        if header.code == response::SUCCESS
            && let Some(offset) = id.and_then(message_id::offset)
        {
            requests.plain_halves.insert(&self.door.broker.name, offset, key, &self.token);
        }
    }

    /// Tracks a request until the broker responds.
    pub(super) fn awaits(&self, numbers: Numbers, plain_half: Option<KeyHash>) {
        self.awaited.asked(numbers, self.last_read_ms.load(Ordering::Relaxed), plain_half);
    }

    /// How much longer to wait for the broker's responses; `None` if none is expected.
    pub(super) fn awaits_for(&self) -> Option<Duration> {
        let now = self.now_ms();
        self.awaited.until(now).map(|until| Duration::from_millis(until - now))
    }

    /// Stops reading from the client after the current frame.
    pub(super) fn halt(&self) {
        self.halt.cancel();
    }

    /// Waits until [`Session::halt`] is called.
    pub(super) async fn halted(&self) {
        self.halt.cancelled().await;
    }

    pub(super) fn wall_ms(&self) -> EpochMs {
        self.shared.clock.wall_ms()
    }

    /// Rate-limits log lines that a peer can trigger, to one per second for each kind.
    pub(super) fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.shared.log.may_log(kind, self.shared.clock.monotonic())
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn silence(&self) {
        loop {
            let last = Duration::from_millis(self.last_read_ms.load(Ordering::Relaxed));
            let until = self.opened + last + SILENCE;
            if Instant::now() >= until {
                return;
            }
            sleep_until(until).await;
        }
    }

    /// Waits for a broker address change, the idle timeout or shutdown.
    pub(super) async fn called_off(
        &self,
        mut target: watch::Receiver<Option<String>>,
        address: &str,
    ) -> Ended {
        let mut stopping = self.shared.stopping.clone();
        tokio::select! {
            () = moved(&mut target, address) => Ended::Moved,
            () = self.silence() => Ended::Silent,
            () = stopping.reached(Stage::Draining) => Ended::Drained,
        }
    }

    /// Waits until [`CLOSE_GRACE`] after a halt. Never returns during shutdown, which has its own
    /// timeout.
    pub(super) async fn overdue(&self) {
        self.halted().await;
        match self.shared.stopping.stage() {
            Stage::Draining | Stage::Cut => pending().await,
            _ => sleep(LAST_WORDS).await,
        }
    }
}

/// Why a client's bytes cannot be relayed.
#[derive(Debug)]
pub(super) struct ProtocolError {
    /// A metric label: the detected protocol, or the kind of error.
    pub(super) guess: &'static str,
    /// The error message for the log.
    pub(super) detail: String,
}

/// Waits until the target differs from `address`. Never returns if the endpoint table is dropped.
async fn moved(target: &mut watch::Receiver<Option<String>>, address: &str) {
    if target.wait_for(|now| now.as_deref() != Some(address)).await.is_err() {
        pending().await
    }
}
