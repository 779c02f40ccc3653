//! The console with a team's token.

use super::{BILLS, Console, ORDERS, ROWS, TEAM_TOKEN, VIEWS, keys};
use crate::child_guard::poll_until;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, HOUR};
use crate::wire::request::{SEND, SEND_BATCH};
use crate::wire::response::ILLEGAL;

#[test]
fn a_team_operates_its_topics_and_sees_no_other() {
    let console = Console::start_signed_out("en", 1, &["--park-after=1s"]);
    let page = &console.page;
    console.brokers[1].inject(&[SEND, SEND_BATCH], Fault::Reject(ILLEGAL));
    console.hold(0, ORDERS, &keys(2), HOUR);
    for path in ["pauses?topic=Orders", "redirects?from=broker-a&to=broker-b"] {
        assert_eq!(console.api("PUT", path, "{}").status, 200);
    }
    console.hold(0, BILLS, &["parked"], 200);
    let is_parked = || (console.api("GET", "parked", "").json()["count"] == 1).then_some(());
    poll_until(TIMEOUT, || "a parked message".into(), is_parked);

    let as_team = |method, path| console.api_as(TEAM_TOKEN, method, path, "").json();
    assert_eq!(as_team("GET", "parked")["count"], 0);
    assert_eq!(as_team("GET", "status")["parked"], 0);
    assert_eq!(as_team("GET", "brokers")["brokers"][0]["parked"], 0);
    assert_eq!(as_team("POST", "parked/redrive")["redriven"], 0);

    console.sign_in(TEAM_TOKEN);
    page.wait_for_text("#team", "Team orders");
    page.wait_for_count("nav a[href*=cluster]", 0);
    for view in VIEWS {
        console.open(view);
        page.wait_for_count("[data-state=failed], [data-action=remove-redirect]", 0);
        assert!(!page.text("main").contains(BILLS), "{view}: {}", page.text("main"));
    }
    console.open("messages");
    page.wait_for_count(ROWS, 2);
    console.open("topics");
    page.wait_for_count("[data-action=pause]:disabled, [data-action=resume]:disabled", 0);
    page.wait_for_count("main:has([data-action=resume])", 1);
    console.finish();
}
