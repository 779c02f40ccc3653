//! A peer or journal from which a request has got no response.

use std::fmt::{self, Display};
use std::net::SocketAddr;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Missing {
    /// The proxy at this address.
    Peer(SocketAddr),
    /// An entry of `--peers` that has no address.
    Unresolved(String),
    /// Several proxies may be behind this address, and a request reaches only one of them.
    LoadBalanced(SocketAddr),
    /// A member whose address now has a proxy with another data directory.
    FormerStore { address: SocketAddr, store: String },
    /// A journal that is changing owners. Its messages may be in no proxy's store.
    Journal(String),
    /// The proxy with this name, which owns a queue. Its address may be unknown.
    Owner(String),
}

impl Missing {
    /// The `unanswered` list of a response. Nothing reads these texts back.
    pub(crate) fn labels<'a>(all: impl IntoIterator<Item = &'a Self>) -> Vec<String> {
        let mut labels: Vec<_> = all.into_iter().map(Self::to_string).collect();
        labels.sort_unstable();
        labels
    }
}

impl Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(address) => write!(f, "{address}"),
            Self::Unresolved(name) => write!(f, "{name}"),
            Self::LoadBalanced(address) => write!(f, "{address} (may be load-balanced)"),
            Self::FormerStore { address, store } => write!(f, "{address} (former store {store})"),
            Self::Journal(name) => write!(f, "journal {name} (being recovered)"),
            Self::Owner(name) => write!(f, "proxy {name} (owns a journal)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_lists_the_labels_in_alphabetical_order() {
        let address = "10.0.0.1:9878".parse().unwrap();
        let all = [
            Missing::Peer(address),
            Missing::Unresolved("pods:9878".into()),
            Missing::LoadBalanced(address),
            Missing::FormerStore { address, store: "f1".into() },
            Missing::Journal("a".into()),
            Missing::Owner("b".into()),
        ];
        let expected = [
            "10.0.0.1:9878",
            "10.0.0.1:9878 (former store f1)",
            "10.0.0.1:9878 (may be load-balanced)",
            "journal a (being recovered)",
            "pods:9878",
            "proxy b (owns a journal)",
        ];
        assert_eq!(Missing::labels(&all), expected);
    }
}
