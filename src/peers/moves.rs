//! Notices a peer that returns at another address under the same host name, as a pod does.
//!
//! Clients reach it only once their caches have dropped the old address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// CoreDNS caches an answer for 30 s, and then a JVM does. The rest is for the record's update.
pub(super) const NAME_CACHE_TIME: Duration = Duration::from_secs(65);
const MAX_HOSTS: usize = 1_024;

#[derive(Default)]
pub(super) struct MoveDetector(BTreeMap<String, Host>);

#[derive(Default)]
struct Host {
    addresses: Vec<IpAddr>,
    cached_until: Duration,
}

impl MoveDetector {
    /// Takes the advertised host and the admin address of each peer that has responded.
    /// Returns the hosts for which a client may still have an old address.
    pub(super) fn update(&mut self, peers: &[(&str, &str)], now: Duration) -> Vec<String> {
        let mut seen = BTreeMap::<_, Vec<_>>::new();
        for (name, address) in peers.iter().filter(|it| it.0.parse::<IpAddr>().is_err()) {
            seen.entry(*name).or_default().extend(address.parse::<SocketAddr>().map(|it| it.ip()));
        }
        if self.0.len() > MAX_HOSTS {
            self.0.retain(|name, _| seen.contains_key(name.as_str()));
        }
        for (name, addresses) in seen {
            let host = self.0.entry(name.to_owned()).or_default();
            let is_unchanged = addresses.iter().any(|it| host.addresses.contains(it));
            if !is_unchanged && !host.addresses.is_empty() {
                host.cached_until = now + NAME_CACHE_TIME;
            }
            host.addresses = addresses;
        }
        self.0.iter().filter(|it| now < it.1.cached_until).map(|it| it.0.clone()).collect()
    }

    pub(super) fn has_seen_names(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_counts_as_moved_until_the_caches_expire() {
        let mut detector = MoveDetector::default();
        let mut moved = |address, secs| {
            detector.update(&[("pod", address), ("192.0.2.1", address)], Duration::from_secs(secs))
        };
        assert!(moved("10.0.0.1:9878", 0).is_empty());
        assert_eq!(moved("10.0.0.2:9878", 10), ["pod"]);
        assert_eq!(moved("10.0.0.2:9878", 74), ["pod"]);
        assert!(moved("10.0.0.2:9878", 75).is_empty());
    }

    #[test]
    fn a_name_is_remembered_while_its_peer_is_missing() {
        let mut detector = MoveDetector::default();
        detector.update(&[("192.0.2.1", "192.0.2.1:9878")], Duration::ZERO);
        assert!(!detector.has_seen_names());
        detector.update(&[("pod", "10.0.0.1:9878")], Duration::ZERO);
        detector.update(&[], Duration::ZERO);
        assert!(detector.has_seen_names());
    }
}
