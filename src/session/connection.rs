//! One client connection, as both of its directions know it, and why it ends.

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

/// Both sides silent for this long: nobody is there any more. A broker closes after 120 s itself.
const SILENCE: Duration = Duration::from_secs(150);
/// For what is under way when one side ends: within a second all of it is over.
pub(super) const LAST_WORDS: Duration = Duration::from_millis(500);

/// What both directions know.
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

/// Why a session is over.
#[derive(Debug)]
pub(super) enum Ended {
    /// The client closed (`None`) or its connection failed.
    Client(Option<io::Error>),
    /// The broker closed (`None`) or its connection failed.
    Broker(Option<io::Error>),
    /// The same, and the client may go on: nothing was under way between them.
    Outlived,
    /// There is no broker, or it cannot be reached.
    Down,
    /// The client sent what cannot be relayed.
    Rejected(ProtocolError),
    /// A frame that took part of the byte budget did not go on.
    Stalled,
    /// Stopping, and everything accepted is answered.
    Drained,
    /// Stopping, and the time for it is over.
    Cut,
    /// The broker's address changed.
    Moved,
    /// Nothing came from either side for [`SILENCE`].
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

    /// Something was read from either side.
    pub(super) fn heard(&self) {
        self.last_read_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// A frame of the client goes on to the broker as it came.
    pub(super) fn relays(&self, numbers: Option<Numbers>, header: &[u8]) {
        if let Some(numbers) = numbers {
            let is_half = request::SENDS.contains(&numbers.code) && scan::may_be_half(header);
            let requests = self.shared.requests.as_ref().filter(|_| is_half);
            let key = requests.and_then(|it| Some(it.plain_halves.hash(scan::unique_key(header)?)));
            self.awaits(numbers, key);
        }
    }

    /// The broker has responded to a relayed half message, whose commit can be relayed too.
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

    /// The broker owes the client an answer.
    pub(super) fn awaits(&self, numbers: Numbers, plain_half: Option<KeyHash>) {
        self.awaited.asked(numbers, self.last_read_ms.load(Ordering::Relaxed), plain_half);
    }

    /// For how long an answer of the broker is worth waiting for, if one is to come.
    pub(super) fn awaits_for(&self) -> Option<Duration> {
        let now = self.now_ms();
        self.awaited.until(now).map(|until| Duration::from_millis(until - now))
    }

    /// The client is not to be read beyond the frame under way.
    pub(super) fn halt(&self) {
        self.halt.cancel();
    }

    /// Returns after [`Session::halt`].
    pub(super) async fn halted(&self) {
        self.halt.cancelled().await;
    }

    pub(super) fn wall_ms(&self) -> EpochMs {
        self.shared.clock.wall_ms()
    }

    /// Logs trouble that a peer can cause at will, at most once a second for each kind.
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

    /// Returns when the session has to end though both sides are well.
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

    /// Returns when what was under way at the halt has had its time. Stopping sets a limit of its own.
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
    /// What it looks like; a metric label.
    pub(super) guess: &'static str,
    /// What is wrong, for the log.
    pub(super) detail: String,
}

/// Returns when the address is no longer `address`. A table that is gone changes nothing any more.
async fn moved(target: &mut watch::Receiver<Option<String>>, address: &str) {
    if target.wait_for(|now| now.as_deref() != Some(address)).await.is_err() {
        pending().await
    }
}
