//! The actor of a client's request that changes messages.

use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::acl::signature::ACCESS_KEY;
use crate::domain::actor::{Actor, MAX_FIELD_BYTES, Means};
use crate::remoting::command::Command;

/// The latest actor of one connection. Its next request usually has the same, and then allocates
/// nothing.
#[derive(Default)]
pub(super) struct ActorCache(Mutex<Option<CachedActor>>);

struct CachedActor {
    means: Means,
    account: Vec<u8>,
    actor: Actor,
}

impl ActorCache {
    /// `address` must be the same in every call.
    pub(super) fn get(&self, means: Means, address: &str, request: &Command) -> Actor {
        let account = account_of(request);
        let mut latest = self.0.lock();
        if let Some(cached) = latest.as_ref()
            && cached.means == means
            && cached.account == account
        {
            return cached.actor.clone();
        }
        let actor = Actor::client(means, address, account);
        *latest = Some(CachedActor { means, account: account.to_vec(), actor: actor.clone() });
        actor
    }
}

/// A commit can outlive its connection. `client` is the address and port that it came from.
pub(super) fn actor_of_commit(request: &Command, client: &str) -> Actor {
    let address = match client.parse::<SocketAddr>() {
        Ok(client) => client.ip().to_canonical().to_string(),
        Err(_) => String::new(),
    };
    Actor::client(Means::Commit, &address, account_of(request))
}

/// Empty if the request is not signed.
fn account_of(request: &Command) -> &[u8] {
    match request.header.ext.get(ACCESS_KEY) {
        Some(account) => &account[..account.len().min(MAX_FIELD_BYTES)],
        None => &[],
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn producers_that_share_a_connection_keep_their_own_accounts() {
        let cache = ActorCache::default();
        let get = |means: Means, account: &str| {
            let request = Command::request(310, &[(ACCESS_KEY, account)], Bytes::new());
            cache.get(means, "10.0.0.7", &request)
        };
        let [first, second] = [get(Means::Recall, "shop"), get(Means::Recall, "shop")];
        assert!(std::ptr::eq(first.as_str(), second.as_str()));
        assert_eq!(get(Means::Recall, "rides").as_str(), "recall,,10.0.0.7,rides,");
        assert_eq!(get(Means::NamedSend, "rides").as_str(), "named-send,,10.0.0.7,rides,");
    }
}
