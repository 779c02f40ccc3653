//! Keeps one connection's requests for a topic in arrival order while some of them wait for
//! admission. Other topics and relayed traffic are not delayed.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver, Sender};

/// For each topic, a channel that closes when its last waiting request is done.
#[derive(Default)]
pub(super) struct Sequencer(Mutex<HashMap<Bytes, Receiver<()>>>);

/// A request's position in the order.
pub(super) struct Position {
    topic: Bytes,
    previous: Option<Receiver<()>>,
    done: Sender<()>,
}

impl Sequencer {
    pub(super) fn is_idle(&self, topic: &Bytes) -> bool {
        !self.0.lock().contains_key(topic)
    }

    pub(super) fn enqueue(&self, topic: &[u8]) -> Position {
        let (topic, (done, receiver)) = (Bytes::copy_from_slice(topic), oneshot::channel());
        Position { previous: self.0.lock().insert(topic.clone(), receiver), topic, done }
    }

    /// Runs `action` after the actions of all earlier requests for the topic.
    pub(super) async fn run<T>(&self, position: Position, action: impl FnOnce() -> T) -> T {
        let Position { topic, previous, done } = position;
        if let Some(previous) = previous {
            let _closed = previous.await;
        }
        let result = action();
        drop(done);
        let mut topics = self.0.lock();
        if topics.get_mut(&topic).is_some_and(|last| last.try_recv() == Err(TryRecvError::Closed)) {
            topics.remove(&topic);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_run_in_arrival_order_within_a_topic() {
        let (sequencer, log) = (Sequencer::default(), Mutex::new(Vec::new()));
        let [a1, a2, b] = [b"a", b"a", b"b"].map(|topic| sequencer.enqueue(topic));
        assert!(!sequencer.is_idle(&"a".into()));
        let log = &log;
        let run = |position, name| sequencer.run(position, move || log.lock().push(name));
        tokio::join!(run(a2, "a2"), run(b, "b"), run(a1, "a1"));
        assert_eq!(*log.lock(), ["b", "a1", "a2"]);
        assert!(sequencer.is_idle(&"a".into()));
    }
}
