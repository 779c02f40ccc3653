//! Resolves the entries of `--peers`. Concurrent requests share a resolution, but only one that
//! started after they arrived, so that none misses a proxy that has just been added.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::sync::Mutex;

pub(super) const DNS_TIMEOUT: Duration = Duration::from_millis(450);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Resolution {
    /// Each address with its name.
    pub(super) addresses: Vec<(SocketAddr, String)>,
    pub(super) unresolved: BTreeSet<String>,
}

impl Resolution {
    async fn of(names: &[String]) -> Self {
        let lookups = join_all(names.iter().map(|name| timeout(DNS_TIMEOUT, lookup_host(name))));
        let mut resolution = Self::default();
        for (name, found) in names.iter().zip(lookups.await) {
            match found {
                Ok(Ok(found)) => resolution.addresses.extend(found.map(|it| (it, name.clone()))),
                _ => drop(resolution.unresolved.insert(name.clone())),
            }
        }
        resolution
    }
}

pub(super) struct Resolver {
    /// Set if all names are addresses.
    constant: Option<Arc<Resolution>>,
    turn: Semaphore,
    /// How many resolutions have started.
    started: AtomicU64,
    /// The last one that has finished, and its number.
    latest: Mutex<(u64, Arc<Resolution>)>,
}

impl Resolver {
    pub(super) fn new(names: &[String]) -> Self {
        let parsed = names.iter().map(|name| Some((name.parse().ok()?, name.clone())));
        let constant = parsed
            .collect::<Option<_>>()
            .map(|addresses| Arc::new(Resolution { addresses, unresolved: BTreeSet::new() }));
        Self {
            constant,
            turn: Semaphore::new(1),
            started: AtomicU64::new(0),
            latest: Mutex::default(),
        }
    }

    pub(super) async fn resolve(&self, names: &[String]) -> Arc<Resolution> {
        match &self.constant {
            Some(constant) => Arc::clone(constant),
            None => self.share(Resolution::of(names)).await,
        }
    }

    async fn share(&self, resolve: impl Future<Output = Resolution>) -> Arc<Resolution> {
        let started_before = self.started.load(Ordering::SeqCst);
        // The semaphore is never closed.
        let _turn = self.turn.acquire().await;
        let (number, latest) = self.latest.lock().clone();
        if number > started_before {
            return latest;
        }
        let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
        let resolution = Arc::new(resolve.await);
        *self.latest.lock() = (number, Arc::clone(&resolution));
        resolution
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_share_only_a_resolution_that_started_after_them() {
        let resolver = Resolver::new(&["proxies:9878".to_owned()]);
        let request = async |name: &str| {
            let resolve = async {
                tokio::task::yield_now().await;
                Resolution { unresolved: [name.to_owned()].into(), ..Resolution::default() }
            };
            resolver.share(resolve).await.unresolved.first().unwrap().clone()
        };
        assert_eq!(join_all(["a", "b", "c"].map(request)).await, ["a", "b", "b"]);
        assert_eq!(request("d").await, "d");
    }
}
