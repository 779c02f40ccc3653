//! A stub name server and broker that accepts every topic and only records arrival times. It uses
//! blocking threads, so that a frame is timestamped as soon as the kernel receives it.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use bytes::Bytes;
use memchr::memmem::Finder;

use super::blocking_client::BlockingConn;
use super::ledger::TimingLedger;
use super::load_generator::{QUEUES, json_integer};
use super::stub_transactions::HalfMessageStore;
use crate::clock::{Clock, SystemClock};
use crate::config::DEFAULT_DELAY_LEVELS;
use crate::remoting::batch::Entries;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;

/// Runs until the process exits.
pub(super) struct StubBroker {
    pub(super) address: SocketAddr,
    ledger: ArcSwap<TimingLedger>,
    latency_us: AtomicU64,
    half_messages: HalfMessageStore,
}

impl StubBroker {
    pub(super) fn start() -> anyhow::Result<Arc<Self>> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot bind a loopback port")?;
        let stub = Arc::new(Self {
            address: listener.local_addr()?,
            ledger: ArcSwap::default(),
            latency_us: AtomicU64::default(),
            half_messages: HalfMessageStore::default(),
        });
        let shared = Arc::clone(&stub);
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let stub = Arc::clone(&shared);
                // On an error, the client sees the connection close.
                thread::spawn(move || serve(&stub, socket).unwrap_or_default());
            }
        });
        Ok(stub)
    }

    /// Delays the responses on later connections, like a network with this round-trip time.
    pub(super) fn set_latency(&self, latency: Duration) {
        self.latency_us.store(latency.as_micros() as u64, Ordering::Relaxed);
    }

    /// Records all later arrivals in `ledger`.
    pub(super) fn set_ledger(&self, ledger: &Arc<TimingLedger>) {
        self.ledger.store(Arc::clone(ledger));
    }
}

fn serve(stub: &StubBroker, socket: TcpStream) -> anyhow::Result<()> {
    let latency = Duration::from_micros(stub.latency_us.load(Ordering::Relaxed));
    let mut conn = BlockingConn::from_socket(socket)?;
    let mut delayed = (!latency.is_zero())
        .then(|| conn.clone_reader())
        .transpose()?
        .map(|conn| delay_writes(conn, latency));
    let half_finder = Finder::new("TRAN_MSG");
    let mut responses = Vec::new();
    while conn.fill()? {
        let ledger = stub.ledger.load();
        let now = ledger.now();
        responses.clear();
        while let Some(frame) = conn.next_frame()? {
            let header = frame.header();
            let opaque = json_integer(header, b"\"opaque\":").unwrap_or_default();
            match json_integer(header, b"\"code\":").map(|code| code as i32) {
                Some(request::SEND_MESSAGE | request::SEND_MESSAGE_V2)
                    if half_finder.find(header).is_none() =>
                {
                    ledger.record_body(&frame.body(), now);
                    write_send_response(opaque, 1, &mut responses);
                }
                Some(request::SEND_BATCH_MESSAGE) => {
                    let mut messages = 0;
                    for entry in Entries::new(&frame.body()) {
                        ledger.record_body(entry?.body, now);
                        messages += 1;
                    }
                    write_send_response(opaque, messages, &mut responses);
                }
                _ => {
                    let command = Command::decode(&frame)?;
                    let reply = stub.half_messages.handle(&command);
                    let reply = reply.unwrap_or_else(|| handle_request(&command, stub.address));
                    responses.extend_from_slice(&reply.encode());
                }
            }
        }
        match &mut delayed {
            Some(write) => write(responses.clone()),
            None => conn.write(&responses)?,
        }
    }
    Ok(())
}

/// Returns a function that writes after `latency`, without blocking its caller.
fn delay_writes(mut conn: BlockingConn, latency: Duration) -> impl FnMut(Vec<u8>) {
    let (sender, receiver) = mpsc::channel::<(Duration, Vec<u8>)>();
    let clock = Arc::new(SystemClock::new());
    let writer_clock = Arc::clone(&clock);
    thread::spawn(move || {
        receiver.into_iter().try_for_each(|(at, bytes)| {
            thread::sleep(at.saturating_sub(writer_clock.monotonic()));
            conn.write(&bytes)
        })
    });
    // After a write error, the client sees no more responses.
    move |bytes| drop(sender.send((clock.monotonic() + latency, bytes)))
}

/// Appends a broker's success response to a send of `messages` messages.
fn write_send_response(opaque: i64, messages: usize, out: &mut Vec<u8>) {
    let ids = vec!["7F000001000078BF000000000000ABCD"; messages].join(",");
    let header = format!(
        "{{\"code\":0,\"extFields\":{{\"queueId\":\"0\",\"TRACE_ON\":\"true\",\
         \"MSG_REGION\":\"DefaultRegion\",\"msgId\":\"{ids}\",\
         \"queueOffset\":\"12345\"}},\"flag\":1,\"language\":\"JAVA\",\"opaque\":{opaque},\
         \"serializeTypeCurrentRPC\":\"JSON\",\"version\":407}}"
    );
    out.extend_from_slice(&(header.len() as u32 + 4).to_be_bytes());
    out.extend_from_slice(&(header.len() as u32).to_be_bytes());
    out.extend_from_slice(header.as_bytes());
}

/// Responds to requests other than sends and transactions.
fn handle_request(command: &Command, address: SocketAddr) -> Command {
    if command.header.code == request::GET_KVLIST_BY_NAMESPACE {
        // No topic has an order configuration.
        return command.reply(response::QUERY_NOT_FOUND, None);
    }
    let mut reply = command.reply(response::SUCCESS, None);
    let data =
        format!(r#"{{"brokerAddrs":{{0:"{address}"}},"brokerName":"stub","cluster":"stub"}}"#);
    let body = match command.header.code {
        request::GET_ROUTEINFO_BY_TOPIC => format!(
            r#"{{"brokerDatas":[{data}],"filterServerTable":{{}},"queueDatas":[{{"brokerName":"stub","perm":6,"readQueueNums":{QUEUES},"topicSysFlag":0,"writeQueueNums":{QUEUES}}}]}}"#
        ),
        request::GET_BROKER_CLUSTER_INFO => format!(
            r#"{{"brokerAddrTable":{{"stub":{data}}},"clusterAddrTable":{{"stub":["stub"]}}}}"#
        ),
        request::GET_BROKER_CONFIG => {
            format!("messageDelayLevel={DEFAULT_DELAY_LEVELS}\nsendMessageThreadPoolNums=4\n")
        }
        _ => String::new(),
    };
    reply.body = Bytes::from(body);
    reply
}
