//! `check`, `status` and `send` name a mistake in the set-up, and no request succeeds falsely.

use super::host::{Host, TOKEN};
use super::text;
use crate::e2e::harness::until;
use crate::support::fault::FaultRelay;
use crate::support::http::blocking_request;
use crate::support::peer::{Act, Reply};
use crate::support::ports::ReservedPorts;

const RUNTIME_INFO_OF_2017: &str = r#"{"table":{"bootTimestamp":"1500000000000","runtime":"[ 0 days, 0 hours, 1 minutes, 2 seconds ]"}}"#;

/// Each backend gets two connections in turn. With one, two proxies that sample at the same
/// interval could each reach the same backend every time.
fn add_backend(balancer: &FaultRelay, backend: &str) {
    balancer.add_target(backend);
    balancer.add_target(backend);
}

/// The `status` of the host's proxy, once it meets the condition.
fn await_status(host: &Host, condition: impl Fn(&str) -> bool) -> String {
    let mut status = String::new();
    host.runtime.block_on(until("another status", || {
        status = text(&host.command("status --json").output().unwrap().stdout);
        condition(&status)
    }));
    status
}

fn hosts_of_one_cluster(count: usize) -> Vec<Host> {
    let first = Host::new();
    let others: Vec<_> = (1..count).map(|_| Host::new().beside(&first)).collect();
    [first].into_iter().chain(others).collect()
}

fn severity_of(status: &str, code: &str) -> String {
    let status: serde_json::Value = serde_json::from_str(status).unwrap();
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    conditions.find(|it| it["code"] == code).unwrap()["severity"].as_str().unwrap().to_owned()
}

#[test]
fn a_load_balanced_peer_address_is_a_page_and_confirms_no_cancel() {
    const CAUSE: &str = "as behind a load balancer";
    let hosts = hosts_of_one_cluster(2);
    let balancer = FaultRelay::spawn_without_target();
    hosts.iter().for_each(|host| host.set("PEERS", &balancer.address()));
    let first = hosts[0].start();
    add_backend(&balancer, &first.admin);
    // Nothing shows yet that the address can lead to another proxy.
    await_status(&hosts[0], |status| status.contains(CAUSE));
    hosts[0].expect("check", 0, "through NAT or a load balancer");

    let second = hosts[1].start();
    add_backend(&balancer, &second.admin);
    hosts[1].expect("send --topic Orders --delay 1h --keys order-7", 0, "held until");
    let cancel =
        || blocking_request(&first.admin, "DELETE", "/api/v1/timers?topic=Orders&key=order-7", "");
    // Until a second process has responded at the address, the introduction reaches the other proxy.
    hosts[0].runtime.block_on(until("the address is recognized", || {
        let response = cancel();
        if response.json()["complete"] == true {
            assert_eq!(response.json()["messages"][0]["outcome"], "never");
            return false;
        }
        response.body.contains("may be load-balanced")
    }));
    for host in &hosts {
        let status = await_status(host, |status| status.contains(CAUSE));
        assert_eq!(severity_of(&status, "peer-settings"), "page");
        host.expect("check", 1, CAUSE);
    }
}

#[test]
fn a_proxy_that_is_not_listed_introduces_itself() {
    let hosts = hosts_of_one_cluster(3);
    let listed = hosts[0].start();
    hosts[1].set("PEERS", &listed.admin);
    let called = hosts[1].start();
    hosts[2].set("PEERS", &called.admin);
    let _unlisted = hosts[2].start();
    hosts[2].expect("send --topic Orders --delay 1h --keys order-7", 0, "held until");
    await_status(&hosts[1], |status| {
        serde_json::from_str::<serde_json::Value>(status).is_ok_and(|it| it["pending"] == 1)
    });
    hosts[1].expect("cancel --topic Orders order-7", 0, "never");
}

#[test]
fn a_broker_port_that_the_load_balancer_lacks_is_named() {
    const PROBLEM: &str = "it does not forward the ports of broker-a:0 (tried ";
    let (host, ports) = (Host::new(), ReservedPorts::new(4));
    let forward = |port| std::net::TcpListener::bind(("127.0.0.3", port)).unwrap();
    let _forwarded = [forward(ports.first), forward(ports.first + 3)];
    host.set("ADVERTISE", "127.0.0.3");
    host.set("LISTEN", &ports.address());
    host.expect("check", 0, PROBLEM);
    host.expect(
        &format!("check --broker-map broker-a:0={}", ports.first + 3),
        0,
        "ok    --advertise",
    );
    let proxy = host.start();
    let _forwarded = forward(proxy.namesrv.rsplit_once(':').unwrap().1.parse().unwrap());
    await_status(&host, |status| status.contains(PROBLEM));
}

#[test]
fn an_advertised_address_without_a_listener_is_named() {
    const PROBLEM: &str = "--advertise 127.0.0.2: cannot connect";
    let host = Host::new();
    host.set("ADVERTISE", "127.0.0.2");
    host.expect("check", 0, PROBLEM);
    host.expect("check --listen 127.0.0.2:0", 0, "ok    --advertise");
    let _proxy = host.start();
    await_status(&host, |status| status.contains(PROBLEM));
    host.expect("check", 0, PROBLEM);
    host.expect("send --topic Orders", 1, "--advertise gives the wrong address 127.0.0.2:");
}

#[test]
fn a_running_proxy_reports_flags_that_match_no_broker_and_a_wrong_clock() {
    let host = Host::new();
    let port = ReservedPorts::new(3);
    host.broker.script(|seen| match seen.code() {
        26 => Act::Reply(Reply::body("brokerName=broker-a\nmessageDelayLevel=1s\n")),
        _ => Act::Reply(Reply::body(RUNTIME_INFO_OF_2017)),
    });
    host.set("BROKER_MAP", &format!("broker-x:0={}", port.first + 2));
    let _proxy = host.start();
    for problem in ["--broker-map: broker-x:0 has no effect", "the local clock differs"] {
        host.expect("check", 0, problem);
        let status = await_status(&host, |status| status.contains(problem));
        assert_eq!(severity_of(&status, "settings"), "ticket");
    }
}

#[test]
fn check_reads_the_clock_of_a_broker_with_the_account() {
    const PROBLEM: &str = "the local clock differs";
    let host = Host::new();
    host.broker.script(|seen| match seen.code() {
        26 => Act::Reply(Reply::body("brokerName=broker-a\nmessageDelayLevel=1s\n")),
        28 if seen.ext("AccessKey").is_empty() => Act::Reply(Reply::code(1)),
        _ => Act::Reply(Reply::body(RUNTIME_INFO_OF_2017)),
    });
    assert!(!host.expect("check", 0, "0 failures").contains(PROBLEM));
    host.write("secret", "secret-of-the-proxy");
    host.expect("check --access-key=timer-proxy --secret-key-file=secret", 0, PROBLEM);
}

#[test]
fn token_files_that_differ_are_a_page_until_they_agree() {
    let host = Host::with_tokens();
    let other = Host::with_tokens().beside(&host);
    let tokens = |topics| format!("operators full {TOKEN}\nshop app c41e7a09d3b85f26 {topics}\n");
    other.write("tokens", tokens("Orders"));
    let peer = other.start();
    host.set("PEERS", &peer.admin);
    host.write("tokens", tokens("Orders"));
    let _proxy = host.start();
    for (different, problem) in [
        (tokens("Orders,Refunds"), "it lacks the token shop"),
        ("operators full 0000000000000000".to_owned(), "it rejects this proxy"),
    ] {
        host.write("tokens", different);
        host.expect("check", 1, problem);
        let status = await_status(&host, |status| status.contains(problem));
        assert_eq!(severity_of(&status, "peer-settings"), "page");
    }
    host.write("tokens", tokens("Orders"));
    await_status(&host, |it| it.contains("conditions") && !it.contains("peer-settings"));
}
