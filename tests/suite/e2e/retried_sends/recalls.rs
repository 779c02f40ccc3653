//! A recall or a cancelling send has the same result wherever the messages with its key are.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{
    Command, HOUR, Proxies, START, TIMEOUT, delayed, field, id_of, outcomes, send_v2, with_body,
};

/// The places of two messages among three proxies. The last one gets the request.
const PLACES: [[usize; 2]; 4] = [[0, 2], [2, 0], [0, 1], [2, 2]];

impl Proxies {
    /// Returns the code of a cancelling send.
    async fn cancel_by_send(&self, key: &str, due_ms: Option<i64>) -> i32 {
        let due = due_ms.map(|ms| format!("TIMER_DELIVER_MS\u{1}{ms}\u{2}")).unwrap_or_default();
        let send = send_v2("Orders", 0, &format!("{due}TIMER_DEL_UNIQKEY\u{1}{key}"), "x");
        self.last().client().await.call(send, 1).await.header.code
    }

    async fn state(&self, sent: &Command) -> String {
        let (_, found) = self.last().json(&format!("/api/v1/timers/{}", id_of(sent))).await;
        found["messages"][0]["state"].as_str().unwrap().to_owned()
    }

    /// Holds a message with the level of one hour, and reschedules it.
    async fn hold_rescheduled_level(&self, at: usize, key: &str) -> Command {
        let send = send_v2("Orders", 0, &format!("UNIQ_KEY\u{1}{key}\u{2}DELAY\u{1}17"), "y");
        let sent = self.hold(at, send).await;
        let moved = self.change("PATCH", &format!("/{}", id_of(&sent)), r#"{"due": "9h"}"#).await;
        assert_eq!(outcomes(&moved), ["moved"]);
        sent
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_messages_with_one_due_time_are_ambiguous_at_any_proxies() {
    let proxies = Proxies::start(3).await;
    for (number, [first, second]) in PLACES.into_iter().enumerate() {
        let key = format!("A{number}");
        let sent = proxies.send(first, &key, HOUR).await;
        let other = proxies.hold(second, with_body(delayed(&key, HOUR), "y")).await;
        let (code, remark) = proxies.recall(&sent).await;
        assert!(code == 2 && remark.contains("different content"), "{key}: {code} {remark}");
        assert_eq!(proxies.cancel_by_send(&key, Some(START + HOUR)).await, 2, "{key}");
        assert_eq!(proxies.state(&sent).await, "pending");
        assert_eq!(proxies.state(&other).await, "pending");
        proxies.cancel(&id_of(&other)).await;
        assert_eq!(proxies.recall(&sent).await, (0, String::new()), "{key}");
        proxies.pending(&[0, 0, 0]).await;
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_alone_selects_messages_only_if_all_have_the_same_content() {
    let proxies = Proxies::start(3).await;
    for (number, [first, second]) in PLACES.into_iter().enumerate() {
        for due_ms in [None, Some(START + 5 * HOUR)] {
            let key = format!("A{number}{}", due_ms.is_some());
            let sent = proxies.send(first, &key, HOUR).await;
            let other = proxies.hold(second, with_body(delayed(&key, 2 * HOUR), "y")).await;
            assert_eq!(proxies.cancel_by_send(&key, due_ms).await, 2, "{key}");
            assert_eq!(proxies.state(&sent).await, "pending");
            assert_eq!(proxies.state(&other).await, "pending");
            proxies.cancel(&id_of(&other)).await;
            proxies.send(second, &key, 3 * HOUR).await;
            assert_eq!(proxies.cancel_by_send(&key, due_ms).await, 0, "{key}");
            proxies.pending(&[0, 0, 0]).await;
        }
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescheduled_message_with_a_level_is_recalled_only_by_its_own_handle() {
    let proxies = Proxies::start(3).await;
    for (number, [first, second]) in PLACES.into_iter().enumerate() {
        let key = format!("A{number}");
        let other = proxies.hold_rescheduled_level(second, &key).await;
        proxies.clock.advance(TIMEOUT);
        let sent = proxies.send(first, &key, HOUR).await;
        assert_eq!(proxies.recall(&sent).await.0, 0, "{key}");
        assert_eq!(proxies.state(&other).await, "pending", "{key}");
        assert_eq!(proxies.recall(&other).await.0, 0, "{key}");
        proxies.pending(&[0, 0, 0]).await;
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_handle_of_a_forgotten_message_cancels_no_other() {
    let proxies = Proxies::start(2).await;
    for (key, at) in [("A", 0), ("B", 1)] {
        let other = proxies.hold_rescheduled_level(at, key).await;
        let handle = STANDARD.decode(field(&other, "recallHandle")).unwrap();
        let handle = String::from_utf8(handle).unwrap();
        let earlier = handle.replace(&(START + HOUR + 1).to_string(), &(START - HOUR).to_string());
        assert_ne!(earlier, handle);
        let mut forgotten = other.clone();
        forgotten.header.ext.set("recallHandle".into(), STANDARD.encode(earlier).into());
        assert_eq!(proxies.recall(&forgotten).await.0, 604, "{key}");
        assert_eq!(proxies.state(&other).await, "pending", "{key}");
    }
    proxies.stop().await;
}
