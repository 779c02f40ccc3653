//! A takeover during a migration to stock brokers.

use serde_json::{Value, json};

use super::Test;
use crate::journal::producer::By;
use crate::journal::{A, B};

#[test]
fn a_standby_does_not_confirm_the_cancel_of_a_reserved_message() {
    let mut test = Test::timed_pair();
    let reserved = test.hold();
    let export = test.group.api(A, "GET", "export", "").body;
    let line: Value = serde_json::from_str(&export).unwrap();
    let body = json!({"to": "new:9876", "messages": [{"id": line["id"], "dueMs": line["dueMs"]}]});
    let response = test.expect_ok(A, "POST", "migration/reserve", &body.to_string());
    assert_eq!(response.json()["ids"], json!([line["id"]]));

    test.group.lose(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel_eventually(B, By::Id, reserved), "maybe");
}
