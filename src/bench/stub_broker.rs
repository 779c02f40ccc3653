//! A stub name server and broker that accepts every topic and only records arrival times. It uses
//! blocking threads, so that a frame is timestamped as soon as the kernel receives it.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::Context;
use arc_swap::ArcSwap;
use bytes::Bytes;
use memchr::memmem::Finder;

use super::blocking_client::Wire;
use super::ledger::Ledger;
use super::load_generator::{QUEUES, integer, number_in};
use super::stub_transactions::Halves;
use crate::remoting::batch::Entries;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;

/// Runs until the process exits.
pub(super) struct Stub {
    pub(super) address: SocketAddr,
    ledger: Arc<ArcSwap<Ledger>>,
}

impl Stub {
    pub(super) fn start() -> anyhow::Result<Self> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot bind a loopback port")?;
        let address = listener.local_addr()?;
        let ledger = Arc::new(ArcSwap::from_pointee(Ledger::new(0)));
        let current = Arc::clone(&ledger);
        let halves = Arc::new(Halves::default());
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let (ledger, halves) = (Arc::clone(&current), Arc::clone(&halves));
                // On an error, the client sees the connection close.
                thread::spawn(move || serve(socket, address, &ledger, &halves).unwrap_or_default());
            }
        });
        Ok(Self { address, ledger })
    }

    /// Records all later arrivals in `ledger`.
    pub(super) fn note_in(&self, ledger: &Arc<Ledger>) {
        self.ledger.store(Arc::clone(ledger));
    }
}

fn serve(
    socket: TcpStream,
    own: SocketAddr,
    ledger: &ArcSwap<Ledger>,
    halves: &Halves,
) -> anyhow::Result<()> {
    let mut wire = Wire::over(socket)?;
    let is_half = Finder::new("TRAN_MSG");
    let mut answers = Vec::new();
    while wire.fill()? {
        let ledger = ledger.load();
        let now = ledger.now();
        answers.clear();
        while let Some(frame) = wire.frame()? {
            let header = frame.header();
            let opaque = integer(header, b"\"opaque\":").unwrap_or_default();
            match integer(header, b"\"code\":").map(|code| code as i32) {
                Some(request::SEND_MESSAGE | request::SEND_MESSAGE_V2)
                    if is_half.find(header).is_none() =>
                {
                    note(&ledger, &frame.body(), now);
                    stored(opaque, 1, &mut answers);
                }
                Some(request::SEND_BATCH_MESSAGE) => {
                    let mut messages = 0;
                    for entry in Entries::new(&frame.body()) {
                        note(&ledger, entry?.body, now);
                        messages += 1;
                    }
                    stored(opaque, messages, &mut answers);
                }
                _ => {
                    let asked = Command::decode(&frame)?;
                    let answer = halves.answer(&asked).map_or_else(|| answer(&asked, own), Ok)?;
                    answers.extend_from_slice(&answer.encode());
                }
            }
        }
        wire.write(&answers)?;
    }
    Ok(())
}

fn note(ledger: &Ledger, body: &[u8], now: i64) {
    if let Some(id) = number_in(body) {
        ledger.arrived(id, now);
    }
}

/// Appends a broker's success response to a send of `messages` messages.
fn stored(opaque: i64, messages: usize, out: &mut Vec<u8>) {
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
fn answer(asked: &Command, own: SocketAddr) -> anyhow::Result<Command> {
    if asked.header.code == request::GET_KVLIST_BY_NAMESPACE {
        // No topic has an order configuration.
        return Ok(asked.reply(response::QUERY_NOT_FOUND, None));
    }
    let mut answer = asked.reply(response::SUCCESS, None);
    let data = format!(r#"{{"brokerAddrs":{{0:"{own}"}},"brokerName":"stub","cluster":"stub"}}"#);
    let body = match asked.header.code {
        request::GET_ROUTEINFO_BY_TOPIC => format!(
            r#"{{"brokerDatas":[{data}],"filterServerTable":{{}},"queueDatas":[{{"brokerName":"stub","perm":6,"readQueueNums":{QUEUES},"topicSysFlag":0,"writeQueueNums":{QUEUES}}}]}}"#
        ),
        request::GET_BROKER_CLUSTER_INFO => format!(
            r#"{{"brokerAddrTable":{{"stub":{data}}},"clusterAddrTable":{{"stub":["stub"]}}}}"#
        ),
        _ => String::new(),
    };
    answer.body = Bytes::from(body);
    Ok(answer)
}
