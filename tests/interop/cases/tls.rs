//! TLS from stock clients to the proxy, and from the proxy to a stock name server and broker.

use std::process::Command;

use crate::certificates::{Authority, Papers};
use crate::child_guard::now_ms;
use crate::cluster::Cluster;
use crate::driver::{Client, Consumer, Driver, Producer, Send};
use crate::harness::{self, Due, GRACE, assert_held, assert_relayed, find};
use crate::proxy::ProxyProcess;

/// With only `-Dtls.enable=true`, clients accept any certificate.
const CLIENTS: [Client; 3] = [
    Client { version: "4.3.0", flags: &["-Dtls.enable=true"] },
    Client { version: "4.9.7", flags: &["-Dtls.enable=true"] },
    Client { version: "5.3.3", flags: &["-Dtls.enable=true"] },
];

#[test]
fn all_the_way_from_stock_clients_to_stock_servers() {
    let stage = harness::take();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Papers { cert, key } = Authority::new(dir.path(), "ca").papers("localhost");
    let [cert, key] = [cert, key].map(|path| path.display().to_string());
    let flags = ["--tls", "required", "--tls-cert", &cert, "--tls-key", &key];
    let flags = [&flags[..], &["--upstream-tls", "unverified"]].concat();
    let proxy = ProxyProcess::start_with(&stage.cluster.namesrv, &flags);
    for client in CLIENTS {
        let java = stage.driver(client);
        let topic = stage.topic("Encrypted", 4);
        let consumer = Consumer::start(&java, &proxy.namesrv, &topic);
        let producer = Producer::start(&java, &proxy.namesrv);
        let due_ms = now_ms() + 1_500;
        let timed = Send::new(&topic, "timed").asking("__STARTDELIVERTIME", &due_ms.to_string());
        assert_held(&producer.must_send(&timed), &proxy);
        assert_relayed(&producer.must_send(&Send::new(&topic, "plain")), &stage.cluster);
        let messages = consumer.messages(2, GRACE);
        Due::at(due_ms).check(find(&messages, "timed"));
        find(&messages, "plain");
    }

    // A plaintext client is rejected, and its message is not stored.
    let topic = stage.topic("Plain", 1);
    let plain = Producer::start(&stage.driver, &proxy.namesrv);
    assert!(!plain.send(&Send::new(&topic, "plain")).ok);
    assert_eq!(stage.stored(&topic, 1), 0);

    let mut send = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"));
    send.args(["send", "--namesrv", &proxy.namesrv, "--topic", &topic, "--tls"]);
    let sent = send.output().expect("the binary starts");
    assert!(sent.status.success(), "{sent:?}");
    assert_eq!(stage.stored(&topic, 1), 1);
}

#[test]
fn everybody_shows_a_certificate_and_checks_that_of_the_other() {
    // Take the lock: the machine can run only one extra cluster at a time.
    let _turn = harness::take();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let authority = Authority::new(dir.path(), "ca");
    let cluster = Cluster::certified("4.7.1", &authority.papers("127.0.0.1"));
    let ca = authority.file.display().to_string();
    let text = |Papers { cert, key }: Papers| [cert, key].map(|path| path.display().to_string());
    let [cert, key] = text(authority.papers("localhost"));
    let to_clients =
        ["--tls", "required", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let to_brokers = ["--upstream-tls", "on", "--upstream-tls-ca", &ca];
    let proxy =
        ProxyProcess::start_with(&cluster.namesrv, &[&to_clients[..], &to_brokers].concat());

    let [cert, key] = text(authority.papers("shop"));
    let flags = [
        "-Dtls.enable=true".to_owned(),
        "-Dtls.test.mode.enable=false".to_owned(),
        "-Dtls.client.authServer=true".to_owned(),
        format!("-Dtls.client.trustCertPath={ca}"),
        format!("-Dtls.client.certPath={cert}"),
        format!("-Dtls.client.keyPath={key}"),
    ];
    let flags: Vec<&'static str> = flags.into_iter().map(|flag| &*flag.leak()).collect();
    let java = Driver::start(&cluster.scratch(), Client { version: "4.9.7", flags: flags.leak() });
    let producer = Producer::start(&java, &proxy.namesrv);
    assert_relayed(&producer.must_send(&Send::new("Certified", "plain")), &cluster);
    let consumer = Consumer::start(&java, &proxy.namesrv, "Certified");
    let due_ms = now_ms() + 1_500;
    let timed = Send::new("Certified", "timed").asking("__STARTDELIVERTIME", &due_ms.to_string());
    assert_held(&producer.must_send(&timed), &proxy);
    Due::at(due_ms).check(find(&consumer.messages(2, GRACE), "timed"));
}
