//! TLS from stock clients to the proxy, and from the proxy to a stock name server and broker.

use std::process::Command;

use crate::certificates::{CertFiles, TestCa};
use crate::child_guard::now_ms;
use crate::cluster::Cluster;
use crate::driver::{Client, Consumer, Driver, Producer, Send};
use crate::harness::{self, DueWindow, RECEIVE_TIMEOUT, assert_held_until, assert_relayed, find};
use crate::proxy::start_proxy;

/// With only `-Dtls.enable=true`, clients accept any certificate.
const CLIENTS: [Client; 3] = [
    Client { version: "4.3.0", flags: &["-Dtls.enable=true"] },
    Client { version: "4.9.7", flags: &["-Dtls.enable=true"] },
    Client { version: "5.3.3", flags: &["-Dtls.enable=true"] },
];

#[test]
fn tls_works_from_stock_clients_to_stock_servers() {
    let harness = harness::lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let CertFiles { cert, key } = TestCa::new(dir.path(), "ca").issue("localhost");
    let [cert, key] = [cert, key].map(|path| path.display().to_string());
    let flags = ["--tls", "required", "--tls-cert", &cert, "--tls-key", &key];
    let flags = [&flags[..], &["--upstream-tls", "unverified"]].concat();
    let proxy = start_proxy(&harness.cluster.namesrv, &flags);
    for client in CLIENTS {
        let java = harness.driver(client);
        let topic = harness.topic("Encrypted", 4);
        let consumer = Consumer::start(&java, &proxy.namesrv, &topic);
        let producer = Producer::start(&java, &proxy.namesrv);
        let due_ms = now_ms() + 1_500;
        let timed =
            Send::new(&topic, "timed").with_delay("__STARTDELIVERTIME", &due_ms.to_string());
        assert_held_until(&producer.must_send(&timed), &proxy, due_ms);
        assert_relayed(&producer.must_send(&Send::new(&topic, "plain")), &harness.cluster);
        let messages = consumer.messages(2, RECEIVE_TIMEOUT);
        DueWindow::at(due_ms).check(find(&messages, "timed"));
        find(&messages, "plain");
    }

    // A plaintext client is rejected, and its message is not stored.
    let topic = harness.topic("Plain", 1);
    let plain = Producer::start(&harness.driver, &proxy.namesrv);
    assert!(!plain.send(&Send::new(&topic, "plain")).ok);
    assert_eq!(harness.stored_count(&topic, 1), 0);

    let mut send = Command::new(crate::BINARY);
    send.args(["send", "--namesrv", &proxy.namesrv, "--topic", &topic, "--tls"]);
    let sent = send.output().expect("the binary starts");
    assert!(sent.status.success(), "{sent:?}");
    assert_eq!(harness.stored_count(&topic, 1), 1);
}

/// Starts a Java client that verifies the server with `ca` and presents its own certificate.
pub(super) fn mutual_tls_client(cluster: &Cluster, ca: &str, own: &CertFiles) -> Driver {
    let flags = [
        "-Dtls.enable=true".to_owned(),
        "-Dtls.test.mode.enable=false".to_owned(),
        "-Dtls.client.authServer=true".to_owned(),
        format!("-Dtls.client.trustCertPath={ca}"),
        format!("-Dtls.client.certPath={}", own.cert.display()),
        format!("-Dtls.client.keyPath={}", own.key.display()),
    ];
    let flags: Vec<&'static str> = flags.into_iter().map(|flag| &*flag.leak()).collect();
    Driver::start(&cluster.scratch(), Client { version: "4.9.7", flags: flags.leak() })
}

#[test]
fn mutual_tls_works_with_verified_certificates() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let authority = TestCa::new(dir.path(), "ca");
    let cluster = Cluster::start_with_tls("4.7.1", &authority.issue("127.0.0.1"));
    let ca = authority.file.display().to_string();
    let text =
        |CertFiles { cert, key }: CertFiles| [cert, key].map(|path| path.display().to_string());
    let [cert, key] = text(authority.issue("localhost"));
    let to_clients =
        ["--tls", "required", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let to_brokers = ["--upstream-tls", "on", "--upstream-tls-ca", &ca];
    let proxy = start_proxy(&cluster.namesrv, &[&to_clients[..], &to_brokers].concat());

    let java = mutual_tls_client(&cluster, &ca, &authority.issue("shop"));
    let producer = Producer::start(&java, &proxy.namesrv);
    assert_relayed(&producer.must_send(&Send::new("Certified", "plain")), &cluster);
    let consumer = Consumer::start(&java, &proxy.namesrv, "Certified");
    let due_ms = now_ms() + 1_500;
    let timed =
        Send::new("Certified", "timed").with_delay("__STARTDELIVERTIME", &due_ms.to_string());
    assert_held_until(&producer.must_send(&timed), &proxy, due_ms);
    DueWindow::at(due_ms).check(find(&consumer.messages(2, RECEIVE_TIMEOUT), "timed"));
}
