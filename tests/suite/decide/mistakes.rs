//! Properties that do not do what their producer intends, and similar ones that are correct.

use rocketmq_timer_proxy::config::{BadDelay, Policy};
use rocketmq_timer_proxy::intercept::decide::Decision;

use super::case::{NOW, SendCase};
use super::{RELAY_NO_DELAY, batch, rejection_label, relayed};

const HALF_HOUR: i64 = 1_800_000;
const DAY: i64 = 86_400_000;

/// `LATER` stands for the time in half an hour.
fn wire(text: &str) -> String {
    text.replace("LATER", &(NOW + HALF_HOUR).to_string()).replace('=', "\x01").replace(';', "\x02")
}

#[track_caller]
fn delay_of(case: &SendCase) -> i64 {
    match case.decide() {
        Decision::Hold { due_ms, .. } => due_ms - NOW,
        other => panic!("{:?}: {other:?}", String::from_utf8_lossy(&case.properties)),
    }
}

#[test]
fn a_mistaken_delay_is_rejected_with_its_remedy_or_corrected_if_one_way() {
    for (text, remedy, meant_ms) in [
        ("__STARTDELIVERTIME=1800000", "add the current time", HALF_HOUR),
        ("TIMER_DELIVER_MS=1296000000", "add the current time", 15 * DAY),
        ("TIMER_DELIVER_MS=1814400000", "add the current time", 21 * DAY),
        ("TIMER_DELIVER_MS=2592000000", "add the current time", 30 * DAY),
        ("__STARTDELIVERTIME=1800001800", "multiply it by 1000", HALF_HOUR),
        ("__STARTDELIVERTIME=1.8000018E12", "not a whole number", HALF_HOUR),
        ("__STARTDELIVERTIME=2027-01-15T16:30:00+08:00", "not a whole number", HALF_HOUR),
        ("__STARTDELIVERTIME=2027-01-15 08:30:00", "not a whole number", HALF_HOUR + DAY / 2),
        ("TIMER_DELAY_SEC=1799.5", "not a whole number", HALF_HOUR),
        ("TIMER_DELAY_MS= 1,800,000L", "not a whole number", HALF_HOUR),
        ("TIMER_DELAY_MS=30m", "not a whole number", HALF_HOUR),
        ("_STARTDELIVERTIME=LATER", "mean __STARTDELIVERTIME; correct", HALF_HOUR),
        ("__startdelivertime=1800000", "mean __STARTDELIVERTIME", HALF_HOUR),
        ("startDeliverTime=LATER", "mean __STARTDELIVERTIME", HALF_HOUR),
        ("timer_delay_sec=1800", "mean TIMER_DELAY_SEC", HALF_HOUR),
        ("TIMER_DELAY_S=1800", "mean TIMER_DELAY_SEC", HALF_HOUR),
        ("USERS___STARTDELIVERTIME=LATER", "upgrade RocketMQ-Spring", HALF_HOUR),
        ("USERS_TIMER_DELAY_MS=1800000", "and use __STARTDELIVERTIME", HALF_HOUR),
        ("DELAY=3;__STARTDELIVERTIME=1800000", "add the current time", HALF_HOUR),
        ("DELAY=3;_STARTDELIVERTIME=LATER", "mean __STARTDELIVERTIME", HALF_HOUR),
        ("MAX_OFFSET=7;DELAY=3;_STARTDELIVERTIME=LATER", "mean __STARTDELIVERTIME", HALF_HOUR),
        ("__STARTDELIVERTIME=1800000;TIMER_DELAY_MS=5", "add the current time", HALF_HOUR),
    ] {
        let properties = wire(text);
        let in_header = SendCase { properties: properties.clone().into_bytes(), ..batch(&[""]) };
        for case in [SendCase::with(&properties), batch(&["", &properties]), in_header] {
            assert!(case.remark().contains(remedy), "{text}: {}", case.remark());
            assert_eq!(delay_of(&SendCase { oneway: true, ..case }), meant_ms, "{text}");
        }
        let half = SendCase::with(format!("TRAN_MSG\x01true\x02{properties}"));
        assert!(half.remark().contains(remedy), "{text}");
    }
}

#[test]
fn a_misspelled_name_cancel_or_rule_is_rejected() {
    let series = "SCHEDULE_NAME=n;SCHEDULE_MODE=repeat;SCHEDULE_REPEAT=1h";
    for (text, intended) in [
        ("SCHEDULE_NAME=n;schedule_mode=cancel", "SCHEDULE_MODE"),
        ("schedule_mode=CANCEL", "SCHEDULE_MODE"),
        ("scheduleName=n;scheduleMode=cancel", "SCHEDULE_NAME"),
        ("USERS_SCHEDULE_NAME=n;USERS_SCHEDULE_MODE=cancel", "SCHEDULE_NAME"),
        ("schedule_name=n;TIMER_DELAY_SEC=5", "SCHEDULE_NAME"),
        ("scheduleExpireMs=500;TIMER_DELAY_SEC=5", "SCHEDULE_EXPIRE_MS"),
        ("SCHEDULE_NAME=n;SCHEDULE_CRON=0 9 * * *", "SCHEDULE_REPEAT"),
        (format!("{series};SCHEDULE_UNTILL=LATER").as_str(), "SCHEDULE_UNTIL"),
        ("timer_del_uniqkey=AC11", "TIMER_DEL_UNIQKEY"),
    ] {
        for case in [SendCase::with(wire(text)), batch(&[&wire(text)])] {
            assert!(case.remark().contains(&format!("mean {intended};")), "{}", case.remark());
        }
    }
}

#[test]
fn an_applications_own_property_has_no_effect() {
    for oneway in [false, true] {
        let case = |text: &str| SendCase { oneway, ..SendCase::with(wire(text)) };
        for text in [
            "_STARTDELIVERTIME=0",
            "_STARTDELIVERTIME=1799999999999",
            "startDeliverTime=1800",
            "START_DELIVER_TIME=2027-02-01 10:00:00",
            "startDeliveryTime=LATER",
            "timer_delay_ms=0",
            "schedule_mode=auto",
            "scheduleMode=repeat",
            "schedule_name=nightly;schedule_cron=0 9 * * *;schedule_zone=east",
            "USERS_id=7;USERS_timestamp=LATER",
            // It was delivered beside the proxy's property.
            "DUE_TIMESTAMP=1799999999999;timerDelayMs=5000",
            "MAX_OFFSET=7;startDeliverTime=LATER",
        ] {
            assert_eq!(case(text).decide(), RELAY_NO_DELAY, "{text}");
            assert_eq!(SendCase { oneway, ..batch(&[&wire(text)]) }.decide(), RELAY_NO_DELAY);
        }
        for text in [
            "TIMER_DELAY_SEC=10;scheduleName=nightly;scheduleExpire=5",
            "TIMER_DELAY_SEC=10;SCHEDULER_NAME=quartz",
            "TIMER_DELAY_SEC=10;_STARTDELIVERTIME=LATER",
            "TIMER_DELAY_SEC=10;SCHEDULE_NAME=n;schedule_name=other;schedule_mode=auto",
            "TIMER_DELAY_SEC=10;MAX_OFFSET=7;schedule_name=nightly",
            "DELAY=3;startDeliverTime=LATER",
        ] {
            assert_eq!(delay_of(&case(text)), 10_000, "{text}");
        }
    }
}

#[test]
fn the_later_delay_applies_unless_it_came_with_a_received_message() {
    for (text, delay_ms) in [
        ("DELAY=3;__STARTDELIVERTIME=LATER", HALF_HOUR),
        ("DELAY=18;__STARTDELIVERTIME=LATER", 4 * HALF_HOUR),
        ("DELAY=3;__STARTDELIVERTIME=1", 10_000),
        ("TIMER_DELAY_SEC=0;TIMER_DELIVER_MS=LATER", HALF_HOUR),
        ("__STARTDELIVERTIME=1800000;TIMER_DELAY_MS=1800000", HALF_HOUR),
        ("MAX_OFFSET=7;DELAY=18;__STARTDELIVERTIME=LATER", HALF_HOUR),
        ("MAX_OFFSET=7;__STARTDELIVERTIME=LATER;TIMER_DELAY_SEC=7200", HALF_HOUR),
        ("MAX_OFFSET=7;TIMER_DELAY_SEC=5;TIMER_DELIVER_MS=LATER", HALF_HOUR),
        ("MAX_OFFSET=7;__STARTDELIVERTIME=1800000;TIMER_DELAY_SEC=5", 5_000),
    ] {
        assert_eq!(delay_of(&SendCase::with(wire(text))), delay_ms, "{text}");
        assert_eq!(delay_of(&batch(&[&wire(text)])), delay_ms, "{text}");
    }
    let too_long = SendCase::with(wire("DELAY=3;TIMER_DELAY_SEC=999999999"));
    assert_eq!(rejection_label(&too_long.decide()), Some("over_max_delay"));
}

#[test]
fn years_are_accepted_unless_the_seconds_look_like_milliseconds() {
    let in_seconds = |seconds: i64| wire(&format!("TIMER_DELAY_SEC={seconds}"));
    for days in [250, 372, 400, 5 * 365, 3_660] {
        assert_eq!(delay_of(&SendCase::with(in_seconds(days * 86_400))), days * DAY);
    }
    for meant_ms in [18 * HALF_HOUR, DAY, 3 * DAY] {
        let send = SendCase::with(in_seconds(meant_ms));
        for remark in [send.remark(), batch(&[&in_seconds(meant_ms)]).remark()] {
            assert!(remark.contains(&format!("TIMER_DELAY_MS={meant_ms} for ")), "{remark}");
            assert!(remark.contains(&format!("TIMER_DELAY_MS={meant_ms}000 for ")), "{remark}");
        }
        assert_eq!(delay_of(&SendCase { oneway: true, ..send }), 1_000 * meant_ms);
        let remedy = SendCase::with(wire(&format!("TIMER_DELAY_MS={meant_ms}000")));
        assert_eq!(delay_of(&remedy), 1_000 * meant_ms);
    }
}

#[test]
fn an_explicit_maximum_accepts_all_seconds_within_it() {
    let policy = Policy { max_delay_ms: 1_000 * DAY, has_own_max_delay: true, ..Policy::default() };
    let in_days = |days: i64| SendCase::with(wire(&format!("TIMER_DELAY_SEC={}", days * 86_400)));
    let decide = |days| SendCase { policy: policy.clone(), ..in_days(days) }.decide();
    for days in [375, 500, 1_000] {
        let held = Decision::Hold { due_ms: NOW + days * DAY, kind: "TIMER_DELAY_SEC" };
        assert_eq!(decide(days), held);
        let remark = in_days(days).remark();
        assert!(remark.contains(&format!("--max-delay of at least {days}d,")), "{remark}");
    }
    assert_eq!(rejection_label(&decide(2_000)), Some("over_max_delay"));
}

#[test]
fn a_clients_retry_is_relayed_unless_an_application_has_set_a_later_time() {
    let retry = |text: &str| SendCase {
        topic: "%RETRY%g",
        ..SendCase::with(wire(&format!("RETRY_TOPIC=T;DELAY=3;{text}")))
    };
    for text in [
        "__STARTDELIVERTIME=1800000",
        "timer_delay_ms=5000",
        "TIMER_DELAY_SEC=1800",
        "TIMER_DELIVER_MS=1800000000500",
    ] {
        assert_eq!(retry(text).decide(), relayed("system_topic"), "{text}");
    }
    assert_eq!(delay_of(&retry("__STARTDELIVERTIME=LATER")), HALF_HOUR);
}

#[test]
fn misspellings_are_ignored_if_bad_delays_are_relayed() {
    let policy = Policy { bad_delay: BadDelay::Relay, ..Policy::default() };
    for oneway in [false, true] {
        let send = SendCase::with(wire("_STARTDELIVERTIME=LATER"));
        assert_eq!(SendCase { oneway, policy: policy.clone(), ..send }.decide(), RELAY_NO_DELAY);
    }
}
