//! Requests get a final response once the messages have their new owner.

use super::Test;
use crate::journal::{A, B, TOPIC};

#[test]
fn overrides_are_complete_once_the_silent_peer_is_taken_over() {
    let mut test = Test::pair();
    let pause = format!("pauses?topic={TOPIC}");
    let rate = format!("rates?topic={TOPIC}");
    let requests = [
        ("PUT", &*pause, r#"{"for": "1h"}"#),
        ("DELETE", &pause, ""),
        ("PUT", &rate, r#"{"perSecond": 5}"#),
        ("DELETE", &rate, ""),
        ("DELETE", "redirects?from=broker-b", ""),
        ("POST", "parked/redrive", ""),
    ];
    test.group.lose(A);
    assert!(test.group.api(B, "DELETE", &pause, "").json()["unanswered"].is_array());
    test.group.await_owner(B, A);
    for (method, path, body) in requests {
        let response = test.group.api(B, method, path, body);
        assert_eq!(response.status, 200, "{response:?}");
        assert!(response.json()["unanswered"].is_null(), "{method} {path}: {response:?}");
    }
}
