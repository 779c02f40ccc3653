//! The journal's flags: names, and combinations with other flags.

use crate::config::journal::{parse_name, parse_names};
use crate::config::{Flush, Settings};

type Change = fn(&mut Settings);

/// Each setting that rules out a journal, and how the error names it.
const CONFLICTS: [(Change, &str); 6] = [
    (|it| it.acl.probes = true, "requires an account"),
    (|it| it.acl.rules = Some("conf".into()), "requires an account"),
    (|it| it.flush = Flush::Async, "requires --flush sync"),
    (|it| it.failover_after = "30s".parse().unwrap(), "with --failover-after"),
    (|it| it.failover_after = "orders=30s".parse().unwrap(), "with --failover-after"),
    (|it| (it.adopt_store, it.peers) = (true, vec!["peer:9878".to_owned()]), "with --adopt-store"),
];

fn check(is_enabled: bool, change: Change) -> Result<(), String> {
    let mut settings = Settings::new("127.0.0.1:9876").unwrap();
    (settings.journal.is_enabled, settings.journal.name) = (is_enabled, "a".to_owned());
    change(&mut settings);
    settings.journal.check(&settings).map_err(|err| err.to_string())
}

#[test]
fn conflicting_flags_are_rejected_only_with_a_journal() {
    assert_eq!(check(true, |_| {}), Ok(()));
    assert_eq!(check(true, |it| it.failover_after = "off".parse().unwrap()), Ok(()));
    for (change, expected) in CONFLICTS {
        let error = check(true, change).unwrap_err();
        assert!(error.contains(expected) && error.contains("--journal=false"), "{error}");
        assert_eq!(check(false, change), Ok(()), "{expected}");
    }
}

#[test]
fn a_standby_needs_a_journal() {
    let standby: Change = |it| it.journal.standby_for = vec!["b".to_owned()];
    assert_eq!(check(true, standby), Ok(()));
    assert_eq!(check(false, standby).unwrap_err(), "--standby-for requires --journal");
}

#[test]
fn standbys_need_a_journal_and_peers() {
    let mut journal = Settings::new("127.0.0.1:9876").unwrap().without_journal().journal;
    let peers = ["peer:9878".to_owned()];
    assert!(journal.check_standbys(&[]).is_ok());
    journal.standbys = vec!["a".to_owned()];
    assert!(journal.check_standbys(&peers).is_err());
    journal.is_enabled = true;
    assert!(journal.check_standbys(&[]).is_err());
    assert!(journal.check_standbys(&peers).is_ok());
}

#[test]
fn a_name_is_safe_in_a_topic_and_in_a_path() {
    for name in ["a", "Proxy_0-b", &"n".repeat(64)] {
        assert_eq!(parse_name(name).unwrap(), name);
    }
    for name in ["", "a b", "a.b", "a/b", "a%b", "a\u{1}b", "é", &"n".repeat(65)] {
        assert!(parse_name(name).is_err(), "{name:?}");
    }
}

#[test]
fn a_list_has_at_most_16_valid_names() {
    assert_eq!(parse_names(" a, b,,").unwrap(), ["a", "b"]);
    assert!(parse_names("a,b/c").is_err());
    let list = |count| (0..count).map(|number| format!("p{number},")).collect::<String>();
    assert_eq!(parse_names(&list(16)).unwrap().len(), 16);
    assert!(parse_names(&list(17)).is_err());
}
