//! Name servers that fail, or that are published by an HTTP address server.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::{PLAN, TOPIC, start};
use crate::cases::{HOUR_MS, hold};
use crate::child_guard::poll_until;
use crate::cluster::{BROKER_NAME, Cluster, exchange, route};
use crate::driver::{Producer, Send};
use crate::fixture::Java;
use crate::ledger::Ledger;
use crate::proxy::Proxy;
use crate::stock::{PROBE_TOPIC, options};
use crate::timeout;

const GET_ALL_TOPIC_CONFIG: u16 = 21;
const PATH: &str = "/rocketmq/nsaddr";
/// How often stock clients ask the address server.
const STOCK_INTERVAL: Duration = Duration::from_secs(120);

/// Serves the current list until the test process ends, and returns its URL.
fn serve_addresses(list: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}{PATH}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let list = list.lock().unwrap().clone();
            // A proxy that is killed may close the connection first.
            drop(respond(&stream, &list));
        }
    });
    url
}

fn respond(mut stream: &TcpStream, list: &str) -> std::io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let is_known = head.first().is_some_and(|line| line.starts_with(&format!("GET {PATH} ")));
    let status = if is_known { "200 OK" } else { "404 Not Found" };
    let length = list.len() + 1;
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{list}\n"
    )
}

/// The broker registers with two name servers. The list changes from one, which is killed, to the
/// other.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn the_proxy_follows_an_address_server() {
    let java = Java::start();
    let mut fixture = start(&java, "");
    let mut old = Cluster::new(options(PLAN.combination));
    let old_namesrv = old.namesrv.clone();
    let namesrv = fixture.stock.namesrv.clone();
    fixture.stock.restart(&format!("namesrvAddr={old_namesrv};{namesrv}"));
    let is_listed = |at: &str| route(at, PROBE_TOPIC).is_some_and(|it| it.contains(BROKER_NAME));
    poll_until(timeout(), || "the registration".into(), || is_listed(&old_namesrv).then_some(()));

    let list = Arc::new(Mutex::new(old_namesrv));
    let proxy = Proxy::start(&serve_addresses(Arc::clone(&list)), None, &[]);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let before = hold(&mut ledger, &fixture.producer(proxy.namesrv()), "before", HOUR_MS);

    *list.lock().unwrap() = namesrv;
    old.kill_namesrv();
    // The proxy has never asked for this topic, so it cannot have a cached route.
    let describe = || "a route from the new name server".into();
    poll_until(STOCK_INTERVAL + timeout(), describe, || is_listed(proxy.namesrv()).then_some(()));
    hold(&mut ledger, &fixture.producer(proxy.namesrv()), "after", 2_000);
    let due_ms = proxy.reschedule(&before.path(), 1, 2_000);
    ledger.expect(&before.body, due_ms);
    ledger.audit();
}

/// After a failed route query, a producer asks for `TBW102`, and takes that for its topic's route.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_name_server_outage_creates_no_topic() {
    let java = Java::start();
    let mut fixture = start(&java, "");
    let other = fixture.stock.start_master("other");
    let other_broker = fixture.stock.brokers[other].address();
    let proxy = fixture.proxy(&[]);
    let has_both = || route(proxy.namesrv(), "TBW102").filter(|route| route.contains("other"));
    poll_until(timeout(), || "the route of both brokers".into(), has_both);
    let producer = Producer::start(&java, proxy.namesrv());
    producer.must_send(&Send::new(PROBE_TOPIC, "before"));

    fixture.stock.kill_namesrv();
    for _ in 0..12 {
        let sent = producer.send(&Send::new(TOPIC, "during"));
        assert!(!sent.ok, "a direct producer would have no route: {sent:?}");
    }
    let (_, topics) = exchange(&other_broker, GET_ALL_TOPIC_CONFIG, "{}").unwrap();
    assert!(topics.contains("TBW102") && !topics.contains(TOPIC), "{topics}");
}
