//! Certificates as 4.x clusters have them: X.509 version 1 from RocketMQ's TLS guide, and the
//! 1,024-bit RSA key that a default broker generates on Java 8.

use std::path::Path;
use std::process::Command;

use super::tls::mutual_tls_client;
use crate::certificates::CertFiles;
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::Cluster;
use crate::driver::{Consumer, Producer, Send};
use crate::harness::{DueWindow, RECEIVE_TIMEOUT, assert_held_until, find};
use crate::proxy::start_proxy;

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("bash").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Follows the guide, without passwords.
fn issue_version_1(dir: &Path, name: &str, bits: u32) -> CertFiles {
    let script = format!(
        "[ -f ca.pem ] || openssl req -newkey rsa:2048 -nodes -keyout ca.key -x509 -subj /CN=ca -out ca.pem
         openssl req -newkey rsa:{bits} -nodes -keyout {name}.key -subj /CN={name} -out {name}.csr
         openssl x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out {name}.pem
         openssl x509 -in {name}.pem -noout -text"
    );
    assert!(shell(dir, &script).contains("Version: 1 "), "OpenSSL is newer than 3.1");
    CertFiles { cert: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) }
}

/// Runs the command that ends an error message, with its placeholders filled in.
fn reissue(dir: &Path, name: &str, error: &str) {
    let (_, command) = error.split_once("reissue it with: ").unwrap_or_else(|| panic!("{error}"));
    let command = command[..=command.find(')').unwrap()].replace("CA_KEY", "ca.key");
    shell(dir, &command.replace("NAME.", &format!("{name}.")));
}

/// The output of `check`.
fn check(dir: &Path, namesrv: &str, flags: &str) -> String {
    let ports = "--listen 127.0.0.1:0 --admin 127.0.0.1:0 --broker-ports 0";
    shell(
        dir,
        &format!("{BINARY} check --namesrv {namesrv} --data-dir data {ports} {flags} 2>&1 || true"),
    )
}

#[test]
fn version_1_certificates_and_short_keys_work_unverified_and_name_their_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, path) = (dir.path(), |name: &str| dir.path().join(name).display().to_string());
    let cluster = Cluster::start_with_tls("4.7.1", &issue_version_1(dir, "broker", 1024));
    issue_version_1(dir, "proxy", 2048);
    let shop = issue_version_1(dir, "shop", 2048);

    let error = check(dir, &cluster.namesrv, "--upstream-tls on --upstream-tls-ca ca.pem");
    assert!(error.contains("server certificate is X.509 version 1"), "{error}");
    let own = |cert: &str, key: &str| {
        check(dir, &cluster.namesrv, &format!("--tls required --tls-cert {cert} --tls-key {key}"))
    };
    assert!(own("proxy.pem", "shop.key").contains("does not match"));
    assert!(own("broker.pem", "broker.key").contains("2,048"));

    let (cert, key, ca) = (path("proxy.pem"), path("proxy.key"), path("ca.pem"));
    let flags =
        ["--tls", "required", "--tls-cert", &cert, "--tls-key", &key, "--tls-client-ca", &ca];
    let flags = [&flags[..], &["--upstream-tls", "unverified"]].concat();
    let proxy = start_proxy(&cluster.namesrv, &flags);
    let java = mutual_tls_client(&cluster, &ca, &shop);
    let log = || {
        assert!(!Producer::start(&java, &proxy.namesrv).send(&Send::new("Legacy", "rejected")).ok);
        Some(proxy.log()).filter(|log| log.contains("client certificate is X.509 version 1"))
    };
    reissue(dir, "shop", &poll_until(RECEIVE_TIMEOUT, || proxy.log(), log));

    let java = mutual_tls_client(&cluster, &ca, &shop);
    let producer = Producer::start(&java, &proxy.namesrv);
    producer.must_send(&Send::new("Legacy", "plain"));
    let consumer = Consumer::start(&java, &proxy.namesrv, "Legacy");
    let due_ms = now_ms() + 1_500;
    let timed = Send::new("Legacy", "timed").with_delay("__STARTDELIVERTIME", &due_ms.to_string());
    assert_held_until(&producer.must_send(&timed), &proxy, due_ms);
    DueWindow::at(due_ms).check(find(&consumer.messages(2, RECEIVE_TIMEOUT), "timed"));
}
