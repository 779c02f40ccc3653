//! A first attempt that arrives after its retry was changed is rejected, also without a journal.

use tokio::time::Instant;

use super::*;
use crate::e2e::harness::until;
use crate::support::client::RawClient;

const BUSY: i32 = 2;

fn attempt(unique_key: &str, born_ms: i64, delay: &str) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{unique_key}\u{2}KEYS\u{1}order\u{2}{delay}");
    let mut send = send_v2("Orders", 0, &properties, "x");
    send.header.ext.set("g".into(), born_ms.to_string().into());
    send
}

fn in_an_hour(unique_key: &str, born_ms: i64) -> Command {
    attempt(unique_key, born_ms, "TIMER_DELAY_SEC\u{1}3600")
}

impl Proxies {
    async fn cancel_by_list(&self, name: &str) {
        let cancel = async || self.last().http("POST", "/api/v1/timers/cancel", name).await.1;
        with_timeout("a cancel", async { while !cancel().await.starts_with("never") {} }).await;
    }

    async fn recall_until_decided(&self, sent: &Command) {
        with_timeout("a recall", async { while self.recall(sent).await.0 == BUSY {} }).await;
    }

    /// A connection that is old enough for an attempt that precedes the next change.
    async fn stalled_connection(&self) -> RawClient {
        const HEARTBEAT: i32 = 34;
        let mut client = self.last().client().await;
        client.call(Command::request(HEARTBEAT, &[], bytes::Bytes::new()), 1).await;
        let accepted = Instant::now();
        until("an old connection", || accepted.elapsed().as_millis() > 150).await;
        client
    }
}

async fn code_of(client: &mut RawClient, send: Command) -> i32 {
    client.call(send, 1).await.header.code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_change_covers_an_attempt_that_is_on_its_way() {
    for count in [1, 2] {
        for kind in ["id", "unique key", "key", "list", "recall", "reschedule"] {
            let proxies = Proxies::start(count).await;
            let retry = proxies.hold(0, in_an_hour("A1", START)).await;
            let stalled = &mut proxies.stalled_connection().await;
            match kind {
                "id" => drop(proxies.cancel(&id_of(&retry)).await),
                "unique key" => drop(proxies.cancel("A1").await),
                "key" => drop(proxies.change("DELETE", "?topic=Orders&key=order", "").await),
                "list" => proxies.cancel_by_list("A1").await,
                "recall" => proxies.recall_until_decided(&retry).await,
                _ => drop(proxies.change("PATCH", "/A1", r#"{"due":"2h"}"#).await),
            }
            let code = code_of(stalled, in_an_hour("A1", START - TIMEOUT)).await;
            assert_eq!(code, BUSY, "by {kind}, with {count} proxies");
            proxies.pending(&[i64::from(kind == "reschedule"), 0]).await;
            proxies.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_that_has_become_due_on_its_way_is_not_relayed() {
    let proxies = Proxies::start(1).await;
    let delay = format!("__STARTDELIVERTIME\u{1}{}", START + 5_000);
    proxies.hold(0, attempt("A1", START, &delay)).await;
    let stalled = &mut proxies.stalled_connection().await;
    assert_eq!(outcomes(&proxies.cancel("A1").await), ["never"]);
    proxies.clock.advance(10_000);
    assert_eq!(code_of(stalled, attempt("A1", START - TIMEOUT, &delay)).await, BUSY);
    assert_eq!(code_of(stalled, attempt("A2", START - TIMEOUT, &delay)).await, 0);
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_sends_with_a_cancelled_key_are_held_whatever_the_producers_clock() {
    for skew_ms in [0, -30_000, 30_000, -8 * HOUR] {
        let proxies = Proxies::start(2).await;
        let born_ms = START + skew_ms;
        proxies.hold(0, in_an_hour("A1", born_ms)).await;
        proxies.change("DELETE", "?topic=Orders&key=order", "").await;
        proxies.clock.advance(10);
        proxies.hold(1, in_an_hour("A2", born_ms + 5)).await;
        proxies.hold(1, attempt("A1", born_ms - TIMEOUT, "TIMER_DELAY_SEC\u{1}60")).await;
        // The application sends the cancelled message again.
        proxies.hold(1, in_an_hour("A1", born_ms + 10)).await;
        proxies.pending(&[0, 3]).await;
        proxies.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_with_another_unique_key_is_found_by_its_key() {
    for language in ["CPP", "JAVA"] {
        let proxies = Proxies::start(2).await;
        let send = |unique_key, born_ms, body: &'static str| {
            let mut send = in_an_hour(unique_key, born_ms);
            send.header.language = language.into();
            send.body = body.into();
            send
        };
        proxies.hold(0, send("A2", START, "close")).await;
        let stalled = &mut proxies.stalled_connection().await;
        proxies.change("DELETE", "?topic=Orders&key=order", "").await;
        assert_eq!(
            code_of(stalled, send("A1", START - TIMEOUT, "close")).await,
            BUSY,
            "{language}"
        );
        proxies.hold(1, send("A3", START - TIMEOUT, "remind")).await;
        proxies.pending(&[0, 1]).await;
        proxies.stop().await;
    }
}
