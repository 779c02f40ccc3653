//! The addresses of the entries of `--peers`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use crate::net::dns;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Resolution {
    /// Each address with its name.
    pub(super) addresses: Vec<(SocketAddr, String)>,
    /// The names that have never had an address, each with the cause.
    pub(super) unresolved: BTreeMap<String, String>,
}

impl Resolution {
    /// Waits up to `wait` for newer answers than the last ones.
    pub(super) async fn of(names: &[String], wait: Duration) -> Self {
        let lookups = join_all(names.iter().map(|name| dns::resolve(name, wait)));
        let mut resolution = Self::default();
        for (name, found) in names.iter().zip(lookups.await) {
            match found {
                Ok(found) => {
                    resolution.addresses.extend(found.iter().map(|it| (*it, name.clone())))
                }
                Err(err) => drop(resolution.unresolved.insert(name.clone(), err.to_string())),
            }
        }
        resolution
    }
}
