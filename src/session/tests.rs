//! Session tests over real sockets. The test acts as the client, the broker and the store.

mod closing;
mod holds;
mod malformed_input;
mod relay;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

use super::{Door, Holder, Parts, Shared, listener};
use crate::clock::{Clock, ManualClock};
use crate::config::Policy;
use crate::metrics::Metrics;
use crate::namesrv::endpoints::Lease;
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::header::FLAG_ONEWAY;
use crate::remoting::route::BrokerId;
use crate::shutdown::{Stop, stop};
use crate::store::{Hold, HoldError, Outcome, Receipt, Tell, TimerId};
use crate::util::budget::Budget;

const NOW: i64 = 1_700_000_000_000;

/// Forwards every hold to the test.
struct ToTest(mpsc::UnboundedSender<(Hold, Tell)>);

impl Holder for ToTest {
    fn hold(&self, hold: Hold, receipt: Receipt) {
        self.submit(hold, Box::new(move |outcome| receipt(outcome.into())));
    }

    fn submit(&self, hold: Hold, tell: Tell) {
        drop(self.0.send((hold, tell)));
    }
}

struct Rig {
    address: SocketAddr,
    broker: TcpListener,
    target: watch::Sender<Option<String>>,
    holds: mpsc::UnboundedReceiver<(Hold, Tell)>,
    stop: Stop,
    budget: Budget,
    metrics: Metrics,
    clock: ManualClock,
    shared: Arc<Shared>,
    door: Door,
}

struct Setup {
    budget: usize,
    connections: usize,
    broker_id: i64,
    vip: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self { budget: 64 * 1024 * 1024, connections: 10_000, broker_id: 0, vip: false }
    }
}

/// Panics instead of hanging. The timeout is generous and does not test speed.
async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(Duration::from_secs(20), future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out waiting for {what}"),
    }
}

async fn loopback() -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()
}

impl Rig {
    async fn new() -> Self {
        Self::with(Setup::default()).await
    }

    async fn with(setup: Setup) -> Self {
        // A separate IP ensures that no other test listens on the broker's VIP port.
        let ip = if setup.vip { [127, 0, 80, 1] } else { [127, 0, 0, 1] };
        let broker = TcpListener::bind((IpAddr::from(ip), 0)).await.unwrap();
        let (target, seen) = watch::channel(Some(broker.local_addr().unwrap().to_string()));
        let (to_test, holds) = mpsc::unbounded_channel();
        let (stop, stopping) = stop();
        let budget = Budget::new(setup.budget);
        let metrics = Metrics::new();
        let clock = ManualClock::new(NOW);
        let shared = Shared::new(Parts {
            clock: Arc::new(clock.clone()),
            policy: Policy::default(),
            ordered: watch::Sender::default().subscribe(),
            bound: watch::Sender::default().subscribe(),
            holder: Arc::new(ToTest(to_test)),
            budget: budget.clone(),
            metrics: metrics.clone(),
            stopping,
            max_connections: setup.connections,
        });
        let listener = loopback().await;
        let address = listener.local_addr().unwrap();
        let door = Door {
            broker: BrokerId { cluster: "c".into(), name: "broker-a".into(), id: setup.broker_id },
            host: Some(IpAddr::V4(Ipv4Addr::new(10, 1, 2, 3))),
            port: 20_000,
            vip: setup.vip,
            lease: Lease::default(),
            target: seen,
        };
        listener::spawn(listener, door.clone(), Arc::clone(&shared));
        Self { address, broker, target, holds, stop, budget, metrics, clock, shared, door }
    }

    /// Returns a new client and the broker's side of its upstream connection.
    async fn pair(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.address).await.unwrap();
        let (broker, _) = self.broker.accept().await.unwrap();
        (client, broker)
    }

    async fn hold(&mut self) -> (Hold, Receipt) {
        let (hold, tell) = self.submitted().await;
        (hold, Box::new(move |outcome| tell(outcome.into())))
    }

    async fn submitted(&mut self) -> (Hold, Tell) {
        soon("a hold", self.holds.recv()).await.unwrap()
    }
}

/// A deterministic pseudorandom number generator.
struct Dice(u64);

impl Dice {
    /// Picks a new seed and prints it. Set `SEED` to reproduce a failure.
    fn new() -> Self {
        static CALLS: AtomicU64 = AtomicU64::new(0);
        let seed = std::env::var("SEED").map_or_else(
            |_| rand::random::<u64>() ^ CALLS.fetch_add(1, Ordering::Relaxed),
            |seed| seed.parse().unwrap(),
        );
        println!("SEED={seed}");
        Self(seed)
    }

    fn below(&mut self, n: usize) -> usize {
        // SplitMix64.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((z ^ (z >> 31)) % n as u64).unwrap()
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.below(256) as u8).collect()
    }
}

/// A frame with an arbitrary header and body.
fn raw(serialize: u8, header: &[u8], body: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(4 + header.len() + body.len()).unwrap().to_be_bytes().to_vec();
    let [_, a, b, c] = u32::try_from(header.len()).unwrap().to_be_bytes();
    frame.extend([serialize, a, b, c]);
    frame.extend(header);
    frame.extend(body);
    frame
}

fn send(opaque: i32, properties: &str, body: &[u8]) -> Command {
    let ext = [
        ("a", "group"),
        ("b", "topic"),
        ("c", "TBW102"),
        ("d", "4"),
        ("e", "0"),
        ("f", "0"),
        ("g", "1700000000000"),
        ("h", "0"),
        ("i", properties),
        ("j", "0"),
    ];
    let mut send = Command::request(310, &ext, Bytes::copy_from_slice(body));
    send.header.opaque = opaque;
    send
}

fn plain(opaque: i32, body: &[u8]) -> Bytes {
    send(opaque, "KEYS\u{1}k\u{2}", body).encode()
}

/// The broker's response to [`plain`].
fn answer(opaque: i32) -> Bytes {
    send(opaque, "", b"").reply(0, None).encode()
}

/// Due 5 s after it arrives.
fn delayed(opaque: i32, body: &[u8]) -> Bytes {
    send(opaque, "DELAY\u{1}2\u{2}", body).encode()
}

fn oneway(mut command: Command) -> Bytes {
    command.header.flag |= FLAG_ONEWAY;
    command.encode()
}

/// A send with an invalid delivery time.
fn refused(opaque: i32) -> Command {
    send(opaque, "__STARTDELIVERTIME\u{1}bad\u{2}", b"x")
}

async fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut got = vec![0; bytes.len()];
    soon("bytes", stream.read_exact(&mut got)).await.unwrap();
    let differs = got.iter().zip(bytes).position(|(a, b)| a != b);
    assert_eq!(differs, None, "first byte that differs");
}

/// Expects EOF or a reset.
async fn expect_closed(stream: &mut TcpStream) {
    let mut byte = [0];
    match stream.read(&mut byte).await {
        Ok(n) => assert_eq!(n, 0, "expected EOF, got data"),
        Err(err) => assert_eq!(err.kind(), ErrorKind::ConnectionReset),
    }
}

/// Expects a reset, since real clients wait for their timeout after a normal close.
async fn expect_reset(client: &mut TcpStream) {
    let end = client.read(&mut [0]).await;
    assert_eq!(end.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

/// Expects the connection to be refused, or to be reset during or after the connect.
async fn expect_refusal(address: SocketAddr) {
    match TcpStream::connect(address).await {
        Ok(mut client) => expect_reset(&mut client).await,
        Err(err) => {
            assert!(matches!(err.kind(), ErrorKind::ConnectionReset | ErrorKind::ConnectionRefused))
        }
    }
}

struct Commands {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Commands {
    fn of(stream: TcpStream) -> Self {
        Self { stream, buffer: BytesMut::new() }
    }

    async fn next(&mut self) -> Command {
        loop {
            if let Some(frame) = Frame::take(&mut self.buffer).unwrap() {
                return Command::decode(&frame).unwrap();
            }
            let read = self.stream.read_buf(&mut self.buffer);
            let n = soon("a frame", read).await.unwrap();
            assert_ne!(n, 0, "closed");
        }
    }
}
