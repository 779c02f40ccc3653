//! Other brokers and clients, and ACL.

use super::acl::{check_acl, check_acl_2};
use super::check_broker;
use crate::driver::Client;

#[test]
#[ignore = "run by tests/run.sh interop"]
fn broker_4_2_0() {
    check_broker("4.2.0_broker", Client::JAVA_4_9_7);
}

#[test]
#[ignore = "run by tests/run.sh interop"]
fn broker_5_3_3() {
    check_broker("5.3.3_broker", Client::JAVA_5_3_3);
}

/// This release also requires the permission to send to the original topic.
#[test]
#[ignore = "run by tests/run.sh interop"]
fn acl_4_7_1() {
    check_acl("4.7.1");
}

#[test]
#[ignore = "run by tests/run.sh interop"]
fn acl_4_9_7() {
    check_acl("4.9.7");
}

/// This release has only ACL 2.0, under which every retry is relayed.
#[test]
#[ignore = "run by tests/run.sh interop"]
fn acl_5_3_3() {
    check_acl_2("5.3.3_broker");
}
