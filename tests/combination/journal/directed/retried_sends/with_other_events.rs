//! First attempts that meet a pause, a second restart or a reschedule.

use super::*;

#[test]
fn a_first_attempt_is_checked_although_it_was_due_before_the_lease_ended() {
    let mut test = Test::pair();
    let pause = format!("pauses?topic={TOPIC}");
    assert_eq!(test.group.api(B, "PUT", &pause, r#"{"for": "1h"}"#).status, 200);
    test.freeze();
    let retry = test.producer.send(B, Kind::Single, 500);
    test.write_first_attempt(retry, |_| {});
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, retry), "never");

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    assert_eq!(test.group.api(B, "DELETE", &pause, "").status, 200);
    test.producer.disconnect();
    test.finish();
}

#[test]
fn a_restart_does_not_end_the_check_of_late_sends() {
    let mut test = Test::pair();
    test.freeze();
    let retry = test.send(B, OK);
    test.group.await_owner(B, A);
    test.await_complete_cancel(retry);
    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();

    // In this order, b cannot take over again.
    test.group.stop(B);
    test.group.stop(A);
    test.group.start(A);
    test.group.start(B);
    test.group.await_pair();
    let response = test.connect_to_a().call(test.first_attempt(retry, |_| {}), TIMEOUT).unwrap();
    assert_eq!(response.code, BUSY, "{response:?}");
}

#[test]
fn a_first_attempt_does_not_arrive_before_its_rescheduled_retry() {
    let mut test = Test::pair();
    let mut late_client = test.connect_to_a();
    test.freeze();
    let [stored, late] = [(); 2].map(|()| test.producer.send(B, Kind::Single, 600_000));
    test.write_first_attempt(stored, |_| {});
    test.group.await_owner(B, A);
    for index in [stored, late] {
        let path = format!("timers/{}", test.producer.messages[index].id);
        let reschedule = || test.group.api(B, "PATCH", &path, r#"{"due": "2h"}"#).json();
        let is_complete = || (reschedule()["complete"] == true).then_some(());
        poll_until(TIMEOUT, || "a complete reschedule".into(), is_complete);
    }

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    let response = late_client.call(test.first_attempt(late, |_| {}), TIMEOUT).unwrap();
    assert_eq!(response.code, BUSY, "{response:?}");
    let has_none_due = || {
        let listed = test.group.api(A, "GET", "timers?to=30m", "").json();
        listed["messages"].as_array().is_some_and(Vec::is_empty).then_some(())
    };
    poll_until(TIMEOUT, || "the check".into(), has_none_due);
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 3);
}

/// As a C++ client makes it.
fn attempt_with_other_unique_key(test: &Test, retry: Index, earlier_ms: i64) -> Packet {
    let request = test.first_attempt(retry, |record| {
        record.set("UNIQ_KEY", format!("attempt-{retry}-{earlier_ms}"));
        record.born_ms += 3_000 - earlier_ms;
    });
    Packet { language: Some("CPP"), ..request }
}

#[test]
fn a_first_attempt_with_another_unique_key_is_found_by_its_key() {
    let mut test = Test::pair();
    let mut late_clients = [(); 3].map(|()| test.connect_to_a());
    test.freeze();
    let [stored, late, kept] = [(); 3].map(|()| test.send(B, OK));
    let stored_key = test.producer.messages[stored].record.get("KEYS").to_owned();
    let request = attempt_with_other_unique_key(&test, stored, 3_000);
    test.producer.connect(A).unwrap().write(&request);
    test.group.await_owner(B, A);
    test.await_complete_cancel(stored);
    test.await_complete_cancel(late);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    assert!(set_aside(&test, A).contains(&stored_key));
    // The last one is sent after the cancel, by a producer whose clock is ahead.
    let attempts = [(late, 3_000, BUSY), (kept, 3_000, OK), (late, -60_000, OK)];
    for (client, (retry, earlier_ms, code)) in late_clients.iter_mut().zip(attempts) {
        let request = attempt_with_other_unique_key(&test, retry, earlier_ms);
        let response = client.call(request, TIMEOUT).unwrap();
        assert_eq!(response.code, code, "{response:?}");
    }
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 4);
}

#[test]
fn a_message_that_the_application_has_built_again_counts_as_a_retry() {
    let mut test = Test::pair();
    test.freeze();
    let retry = test.send(B, OK);
    test.write_first_attempt(retry, |record| record.set("UNIQ_KEY", "first-attempt"));
    test.write_first_attempt(retry, |record| {
        record.set("UNIQ_KEY", "replacement");
        record.born_ms += 3_001;
    });
    test.group.await_owner(B, A);
    test.await_complete_cancel(retry);

    test.group.process(A).signal(Signal::CONT);
    test.group.await_pair();
    let saved = set_aside(&test, A);
    assert!(saved.contains("first-attempt") && !saved.contains("replacement"), "{saved}");
    assert_eq!(test.group.api(A, "GET", "status", "").json()["pending"], 2);
}

#[test]
fn a_proxy_is_not_ready_while_its_standby_has_the_only_copies() {
    let mut test = Test::pair();
    test.return_without_handback();
    let ready = || {
        let request = crate::raw_http::encode("GET", "/ready", "", "");
        crate::raw_http::exchange(&test.group.members[A].endpoint.admin, &request, TIMEOUT).unwrap()
    };
    let response = crate::raw_http::Response::parse(&ready()).unwrap();
    assert_eq!(response.status, 503, "{response:?}");
    assert!(response.json()["missing"].to_string().contains("journal"), "{response:?}");
}
