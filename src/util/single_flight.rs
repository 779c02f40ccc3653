//! Lets concurrent callers share one run of an operation.

use futures_util::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;

/// The running operations, by key. One ends when it completes or its last caller has given up.
#[derive(Debug)]
pub(crate) struct SingleFlight<K, T> {
    running: Mutex<Vec<(K, WeakShared<BoxFuture<'static, T>>)>>,
}

impl<K, T> Default for SingleFlight<K, T> {
    fn default() -> Self {
        Self { running: Mutex::default() }
    }
}

impl<K: PartialEq, T: Clone> SingleFlight<K, T> {
    /// Calls `start` only if no operation with this key is running.
    pub(crate) fn join_or_start(
        &self,
        key: K,
        start: impl FnOnce() -> BoxFuture<'static, T>,
    ) -> Shared<BoxFuture<'static, T>> {
        let mut running = self.running.lock();
        running.retain(|(_, it)| it.upgrade().is_some_and(|it| it.peek().is_none()));
        let same_key = running.iter().find(|(other, _)| *other == key);
        if let Some(operation) = same_key.and_then(|(_, it)| it.upgrade()) {
            return operation;
        }
        let operation = start().shared();
        running.extend(operation.downgrade().map(|weak| (key, weak)));
        operation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_running_operation_with_the_same_key_is_shared() {
        let flights = SingleFlight::default();
        let run = |key, result| flights.join_or_start(key, || std::future::ready(result).boxed());
        let (first, joined, other) = (run("a", 1), run("a", 2), run("b", 3));
        assert_eq!(first.await, 1);
        assert_eq!(run("a", 4).await, 4);
        assert_eq!(joined.await, 1);
        drop(other);
        assert_eq!(run("b", 5).await, 5);
    }
}
