use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::ports::{PortAllocator, candidates, hash};
use super::*;

fn broker(name: &str, id: i64) -> BrokerId {
    BrokerId { cluster: "DefaultCluster".to_owned(), name: name.to_owned(), id }
}

#[test]
fn pairs_of_a_range_never_overlap_and_fill_it() {
    for (first, last, pairs) in [
        (20_000, 20_999, 500),
        (20_000, 20_002, 1),
        (20_000, 20_001, 0),
        (20_001, 20_008, 4),
        (65_530, 65_535, 2),
        (1, 4, 2),
    ] {
        let mut seen = BTreeSet::new();
        let mut count = 0;
        for port in candidates(first, last, 12_345, None) {
            assert!((first..=last).contains(&port) && (first..=last).contains(&(port - 2)));
            assert!(seen.insert(port) && seen.insert(port - 2), "{port} overlaps");
            count += 1;
        }
        assert_eq!(count, pairs, "{first}-{last}");
    }
}

#[test]
fn first_port_choice_is_stable() {
    // The hash must never change, or a proxy that lost its file would choose different ports.
    assert_eq!(hash(&broker("broker-a", 0)), 0xAF14_5619);
    let first = candidates(20_000, 20_999, hash(&broker("broker-a", 0)), None).next();
    assert_eq!(first, Some(20_123));
}

#[test]
fn a_new_broker_gets_a_port_of_dubbo_only_if_no_other_is_left() {
    for (first, offset) in [(20_000, None), (21_000, Some(-1_000))] {
        for hash in 0..500 {
            let port = candidates(first, first + 999, hash, offset).next().unwrap() - first;
            assert!(!(880..900).contains(&port) && !(880..900).contains(&(port - 2)), "{port}");
        }
    }
    assert_eq!(Vec::from_iter(candidates(20_880, 20_882, 0, None)), [20_882]);
}

#[tokio::test]
async fn file_round_trips_and_corrupt_file_reads_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("endpoints.json");
    let file = StateFile::<EndpointsFile>::new(Disk::default(), path, Policy::Cache);
    let read = || file.load().unwrap().unwrap_or_default().into_ports();
    let ports = BTreeMap::from([(broker("broker-a", 0), 20_002), (broker("b\"\u{e9}", 1), 3)]);
    assert_eq!(read(), BTreeMap::new());
    file.save(EndpointsFile::new(&ports)).await.unwrap();
    assert_eq!(read(), ports);
    for corrupt in ["", "{", r#"{"format":2,"endpoints":[]}"#] {
        std::fs::write(file.path(), corrupt).unwrap();
        assert_eq!(read(), BTreeMap::new(), "{corrupt:?}");
    }
}

#[tokio::test]
async fn binds_both_ports_of_a_pair_or_neither() {
    let ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    let mut any = PortAllocator::new(ip, BrokerPorts::Any, BrokerMap::default(), None);
    let pair = any.open(&broker("broker-a", 0), &BTreeMap::new()).unwrap();
    let port = pair.port;
    // Request the same pair while its main port is free but its VIP port is still bound.
    let [main, vip] = pair.listeners.into_iter().next().unwrap();
    assert_eq!((main.vip, vip.vip, vip.port), (false, true, port - 2));
    assert_eq!(vip.listener.local_addr().unwrap().port(), port - 2);
    drop(main);
    let assigned = BTreeMap::from([(broker("broker-a", 0), port)]);
    let mut again =
        PortAllocator::new(ip, BrokerPorts::Range(port - 2, port), BrokerMap::default(), None);
    assert!(again.open(&broker("broker-a", 0), &assigned).is_err());
    drop(vip);
    let pair = again.open(&broker("broker-a", 0), &assigned).unwrap();
    assert_eq!(pair.port, port);
}

#[tokio::test]
async fn skips_ports_assigned_to_other_brokers() {
    let ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    let mut any = PortAllocator::new(ip, BrokerPorts::Any, BrokerMap::default(), None);
    let pair = any.open(&broker("x", 0), &BTreeMap::new()).unwrap();
    let port = pair.port;
    drop(pair);
    let assigned = BTreeMap::from([(broker("broker-a", 0), port)]);
    let mut range =
        PortAllocator::new(ip, BrokerPorts::Range(port - 2, port), BrokerMap::default(), None);
    let err = range.open(&broker("broker-b", 0), &assigned).unwrap_err();
    let expected = "no free pair of ports in --broker-ports for broker broker-b (id 0, DefaultCluster); \
         widen the range";
    assert_eq!(err.to_string(), expected);
    assert_eq!(range.open(&broker("broker-a", 0), &assigned).unwrap().port, port);
}
