//! An export has each message that was pending throughout exactly once, wherever it is moved.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{DAY, MINUTE, Node, bodies, body, call_api, next_cursor};
use crate::e2e::harness::{Proxy, START, TestClock, hold_all, until};
use crate::support::client::send_v2;
use crate::support::http::Response;
use crate::support::peer::ScriptedPeer;
use crate::support::seed::seed;

/// One for each level of the store.
const DELAYS: [i64; 4] = [4 * MINUTE, 120 * MINUTE, 3 * DAY, 30 * DAY];
const MESSAGES: usize = 40;

/// Message N has the delay `DELAYS[N / 10]`.
async fn populated() -> Node {
    let mut node = Node::start().await;
    node.hold((0..MESSAGES).map(|n| (DELAYS[n / 10] + n as i64, body(n)))).await;
    node.process.restart();
    node
}

async fn reschedule(node: &Node, n: usize, delay_ms: i64) {
    node.change("PATCH", n, &format!(r#"{{"due":"{}"}}"#, node.start_ms + delay_ms)).await;
}

async fn page_after(node: &Node, query: &str, previous: &Response) -> Option<Response> {
    Some(node.http("GET", &format!("export?{query}&after={}", next_cursor(previous)?), "").await)
}

/// The sorted bodies of `page` and all later ones.
async fn rest(node: &Node, query: &str, page: Response) -> Vec<String> {
    let mut exported = Vec::new();
    let mut next = Some(page);
    while let Some(page) = next {
        assert_eq!(page.status, 200, "{page:?}");
        exported.extend(bodies(&page.body));
        next = page_after(node, query, &page).await;
    }
    exported.sort();
    exported
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_reschedules_between_and_during_pages() {
    let mut rng = StdRng::seed_from_u64(seed());
    let node = populated().await;
    for limit in [1, 3, 7] {
        let query = format!("limit={limit}");
        let mut exported = Vec::new();
        let mut next = Some(node.http("GET", &format!("export?{query}"), "").await);
        while let Some(page) = next {
            assert!(page.status == 200 && bodies(&page.body).len() <= limit, "{page:?}");
            exported.extend(bodies(&page.body));
            let mut change = || {
                let delay_ms = DELAYS.choose(&mut rng).unwrap() + rng.random_range(-99..99);
                reschedule(&node, rng.random_range(0..MESSAGES), delay_ms)
            };
            for _ in 0..limit {
                change().await;
            }
            next = tokio::join!(page_after(&node, &query, &page), change()).0;
        }
        exported.sort();
        assert_eq!(exported, (0..MESSAGES).map(body).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_applies_to_the_due_times_at_the_start() {
    let node = populated().await;
    let query = "limit=4&from=1h&to=10d";
    let first = node.http("GET", &format!("export?{query}"), "").await;
    reschedule(&node, 20, 40 * DAY).await;
    reschedule(&node, 21, DELAYS[0]).await;
    reschedule(&node, 35, 4 * DAY).await;
    reschedule(&node, 22, 5 * DAY).await;
    node.change("DELETE", 22, "").await;
    // A page can be requested again.
    let second = page_after(&node, query, &first).await.unwrap();
    assert_eq!(page_after(&node, query, &first).await.unwrap().body, second.body);
    let expected: Vec<_> = (10..30).filter(|n| *n != 22).map(body).collect();
    assert_eq!(rest(&node, query, first).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restart_an_export_continues_unless_it_could_miss_a_message() {
    let mut node = populated().await;
    let first = node.http("GET", "export?limit=5", "").await;
    node.process.restart();
    let second = page_after(&node, "limit=5", &first).await.unwrap();
    reschedule(&node, 30, DELAYS[0] - 1).await;
    assert_eq!(rest(&node, "limit=5", second).await, (5..MESSAGES).map(body).collect::<Vec<_>>());

    let first = node.http("GET", "export?limit=5", "").await;
    reschedule(&node, 31, DELAYS[0] - 2).await;
    node.process.restart();
    let second = page_after(&node, "limit=5", &first).await.unwrap();
    assert!(second.status == 410 && second.body.contains("start it again"), "{second:?}");
    let elsewhere = page_after(&Node::start().await, "limit=5", &first).await.unwrap();
    assert_eq!(elsewhere.status, 410);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_of_an_earlier_release_begins_an_export_there() {
    let node = populated().await;
    let list = node.http("GET", "timers?limit=15", "").await.json();
    let after = list["next"].as_str().unwrap();
    let first = node.http("GET", &format!("export?limit=5&after={after}"), "").await;
    reschedule(&node, 30, DELAYS[0]).await;
    assert_eq!(rest(&node, "limit=5", first).await, (15..MESSAGES).map(body).collect::<Vec<_>>());
}

/// Day files are split, and the reschedules leave others half empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_move_between_files_while_days_pass() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let send = |n: usize| {
        let due_ms = START + 10 * DAY + n as i64 * 150 * MINUTE;
        send_v2("Orders", 0, &format!("KEYS\u{1}k{n}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}"), body(n))
    };
    hold_all(&mut proxy.client().await, (0..MESSAGES).map(send).collect()).await;
    let admin = proxy.app.admin.to_string();
    let slot_files = || {
        let entries = std::fs::read_dir(proxy.dir().path().join("data/far")).unwrap().flatten();
        entries.filter(|it| it.path().extension().is_some_and(|kind| kind == "slot")).count()
    };
    let mut exported = Vec::new();
    let mut after = Some(String::new());
    for day in 1.. {
        let Some(cursor) = after else { break };
        let page = call_api(&admin, "GET", &format!("export?limit=7{cursor}"), "").await;
        assert_eq!(page.status, 200, "{page:?}");
        exported.extend(bodies(&page.body));
        after = next_cursor(&page).map(|cursor| format!("&after={cursor}"));
        for n in (day..MESSAGES).step_by(9) {
            let due = format!(r#"{{"due":"{}"}}"#, START + 9 * DAY + day as i64);
            let path = format!("timers?topic=Orders&key=k{n}");
            assert_eq!(call_api(&admin, "PATCH", &path, &due).await.status, 200);
        }
        clock.advance(DAY);
        until("a cycle of the far thread", || slot_files() > 0).await;
    }
    until("the split", || slot_files() > 10).await;
    exported.sort();
    assert_eq!(exported, (0..MESSAGES).map(body).collect::<Vec<_>>());
    proxy.stop().await;
}
