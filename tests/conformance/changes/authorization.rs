//! A broker with ACL 2.0 has the last word, whatever the proxy's ACL files say.

use serde_json::json;

use super::{PLAN, TOPIC};
use crate::cases::{HOUR_MS, hold};
use crate::cluster::exchange;
use crate::combination::Combination;
use crate::driver::Send;
use crate::fixture::{Fixture, Java};
use crate::ledger::{Due, Ledger};
use crate::stock::Plan;

const DELETE_USER: u16 = 3_003;
const DELETE_ACL: u16 = 3_008;
const NO_PERMISSION: i32 = 16;

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn acl_2_refuses_what_was_revoked_at_the_broker() {
    let java = Java::start();
    // The test has no administrator, so it makes its changes without a signature.
    let codes = format!("{DELETE_USER},{DELETE_ACL}");
    let settings = &format!(
        "authenticationWhitelist={codes}\nauthorizationWhitelist={codes}\nrecallMessageEnable=true\n"
    );
    let plan = Plan { combination: Combination::named("5.3.3:acl"), settings, ..PLAN };
    let fixture = Fixture::start(&java, plan);
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let named = |send: Send| send.property("SCHEDULE_NAME", "job");
    hold(&mut ledger, &producer, "unnamed", HOUR_MS);
    ledger.send(&producer, "job", Due::After(HOUR_MS), |send| {
        named(send).property("TIMER_DELAY_MS", HOUR_MS)
    });

    for (code, fields) in [
        (DELETE_ACL, json!({ "subject": "User:client-key" })),
        (DELETE_USER, json!({ "username": "client-key" })),
    ] {
        let (response, _) = exchange(&fixture.stock.broker(), code, &fields.to_string()).unwrap();
        assert_eq!(response["code"], 0, "{response}");
        let plain = || Send::new(TOPIC, "revoked");
        for send in [
            plain(),
            plain().property("TIMER_DELAY_MS", HOUR_MS),
            plain().with("delayLevel", 18),
            named(plain()).property("SCHEDULE_MODE", "cancel"),
            named(plain()).property("TIMER_DELAY_MS", HOUR_MS),
        ] {
            let sent = producer.send(&send);
            assert_eq!(sent.code, Some(NO_PERMISSION), "after request {code}: {sent:?}");
        }
    }
    assert_eq!(proxy.api("GET", "stats", "")["pending"], 2);
}
