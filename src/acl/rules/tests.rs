use bytes::Bytes;

use super::*;
use crate::acl::Account as Own;

/// As it comes with a broker, and as people go on.
const STOCK: &str = "
globalWhiteRemoteAddresses:
  - 10.10.103.*
  - 192.168.0.*

accounts:
  - accessKey: RocketMQ
    secretKey: 12345678
    whiteRemoteAddress:
    admin: false
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - topicA=DENY
      - topicB=PUB|SUB
      - topicC=SUB
    groupPerms:
      # the group should convert to retry topic
      - groupA=DENY

  - accessKey: rocketmq2
    secretKey: '12345678'
    whiteRemoteAddress: 192.168.1.*
    # if it is admin, it could access all resources
    admin: true
";

fn rules(text: &str) -> Result<Rules, String> {
    let mut rules = Rules::default();
    rules.add(text).map(|()| rules)
}

/// A send to a topic, signed with that key and secret.
fn signed(topic: &str, key: &str, secret: &str) -> Command {
    let ext = [("b", topic), ("e", "0"), ("i", "A\u{1}é\u{2}")];
    let mut send = Command::request(310, &ext, Bytes::from_static(b"body"));
    Secret::new(secret).sign(key, &mut send);
    send
}

#[test]
fn it_judges_as_a_broker_does() {
    let rules = rules(STOCK).unwrap();
    let judge = |send: &Command, from: &str| rules.judge(send, from.parse().unwrap());
    let unsigned = Command::request(310, &[("b", "topicB")], Bytes::new());
    assert_eq!(judge(&unsigned, "192.168.0.7"), Ok(By::Address));
    assert_eq!(judge(&unsigned, "1.2.3.4"), Err("No accessKey is configured".to_owned()));
    for (topic, key, secret, verdict) in [
        ("topicB", "RocketMQ", "12345678", Ok(By::Signature)),
        ("topicA", "RocketMQ", "12345678", Err("No default permission for topicA")),
        ("topicC", "RocketMQ", "12345678", Err("No default permission for topicC")),
        ("other", "RocketMQ", "12345678", Err("No default permission for other")),
        ("topicB", "RocketMQ", "1234567", Err("Check signature failed for accessKey=RocketMQ")),
        ("topicB", "Rocket", "12345678", Err("No acl config for Rocket")),
        ("other", "rocketmq2", "12345678", Ok(By::Signature)),
    ] {
        let verdict = verdict.map_err(str::to_owned);
        assert_eq!(judge(&signed(topic, key, secret), "1.2.3.4"), verdict, "{topic} {key}");
    }
    assert_eq!(judge(&signed("x", "rocketmq2", "wrong"), "192.168.1.9"), Ok(By::Address));
    let mut changed = signed("topicB", "RocketMQ", "12345678");
    changed.body = Bytes::from_static(b"Body");
    assert!(judge(&changed, "1.2.3.4").unwrap_err().starts_with("Check signature"));
}

#[test]
fn may_publish_tells_denied_from_unlisted() {
    let rules = rules(STOCK).unwrap();
    assert_eq!(rules.may_publish("RocketMQ", b"topicB"), Some(true));
    assert_eq!(rules.may_publish("RocketMQ", b"topicC"), Some(false));
    assert_eq!(rules.may_publish("unlisted", b"topicB"), None);
}

#[test]
fn whoever_asks_for_something_else_is_known_by_the_signature_alone() {
    let rules = rules(STOCK).unwrap();
    let is_known = |key: &str, secret: &str, from: &str| {
        let mut commit = Command::request(37, &[("commitLogOffset", "7")], Bytes::new());
        Secret::new(secret).sign(key, &mut commit);
        rules.identify(&commit, from.parse().unwrap()).is_ok()
    };
    for (key, secret, from, known) in [
        ("RocketMQ", "12345678", "1.2.3.4", true),
        ("RocketMQ", "87654321", "1.2.3.4", false),
        ("RocketMQ", "87654321", "192.168.0.7", true),
        ("nobody", "12345678", "1.2.3.4", false),
    ] {
        assert_eq!(is_known(key, secret, from), known, "{key} {secret} {from}");
    }
}

#[test]
fn files_are_read_as_people_write_them() {
    let account = |text: &str| {
        let rules = rules(text).unwrap_or_else(|why| panic!("{why}: {text}"));
        rules.judge(&signed("T", "shop-orders", "12345678"), "1.2.3.4".parse().unwrap())
    };
    let plain =
        "accounts:\n- accessKey: shop-orders\n  secretKey: 12345678\n  defaultTopicPerm: PUB\n";
    for text in [
        plain.to_owned(),
        format!("\u{feff}{plain}"),
        plain.replace('\n', "\r\n"),
        plain.replace("shop-orders", "\"shop-orders\"").replace("12345678", "'12345678'"),
        plain.replace("PUB", "SUB|PUB # both"),
        format!("# ours\n\nglobalWhiteRemoteAddresses:\n{plain}dataVersion: [{{counter: 1}}]\n"),
        "accounts: [{accessKey: shop-orders, secretKey: 12345678, admin: true}]".to_owned(),
    ] {
        assert_eq!(account(&text), Ok(By::Signature), "{text}");
    }
    assert!(rules("").unwrap().accounts.is_empty());
}

#[test]
fn what_is_wrong_is_said_with_its_line() {
    for (text, line, words) in [
        ("accounts:\n\t- accessKey: shop-orders", 2, ""),
        ("accounts:\n- accessKey: short\n  secretKey: 12345678", 2, "less than 7"),
        ("accounts:\n- accessKey: shop-orders", 2, "without secretKey"),
        ("accounts:\n- accessKey: shop-orders\n  secretKey: 01234567", 3, "in quotes"),
        ("accounts:\n- accessKey: shop-orders\n  secretKey: 12e45678", 3, "in quotes"),
        ("accounts:\n  accessKey: shop-orders", 2, "a list"),
        ("globalWhiteRemoteAddresses:\n- 10.0.0.256", 2, "no address"),
    ] {
        let why = rules(text).unwrap_err();
        assert!(why.contains(&format!("line {line}")) && why.contains(words), "{why}: {text}");
        assert!(!why.contains("12e45678") && !why.contains("01234567"), "a secret: {why}");
    }
}

#[test]
fn the_folder_of_a_broker_is_read_whole() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Rules::read(dir.path()).unwrap_err().to_string().contains("plain_acl.yml"));
    let account =
        |secret: &str| format!("accounts:\n- accessKey: shop-orders\n  secretKey: {secret}\n");
    fs::create_dir_all(dir.path().join("acl/team")).unwrap();
    fs::write(dir.path().join("plain_acl.yml"), account("later-one")).unwrap();
    fs::write(dir.path().join("acl/team/a.yaml"), account("first-one")).unwrap();
    fs::write(dir.path().join("acl/notes.txt"), "no: [rules").unwrap();
    let rules = Rules::read(dir.path()).unwrap();
    let judge = |secret| rules.judge(&signed("T", "shop-orders", secret), [1, 2, 3, 4].into());
    assert!(judge("first-one").unwrap_err().starts_with("No default permission"));
    assert!(judge("later-one").unwrap_err().starts_with("Check signature"));
}

#[test]
fn the_proxys_own_secret_stands_alone_in_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for text in ["a-secret-of-ours", "a-secret-of-ours\n", "\u{feff}a-secret-of-ours\r\n"] {
        fs::write(file.path(), text).unwrap();
        let own = Own::read("timer-proxy", file.path()).unwrap();
        let mut send = signed("T", "shop-orders", "12345678");
        own.sign(&mut send, crate::acl::Grant::for_operator());
        let signature = send.header.ext.get(SIGNATURE).unwrap().clone();
        assert!(Secret::new("a-secret-of-ours").has_signed(&send, &signature));
        assert!(!format!("{own:?}").contains("secret-of"), "{own:?}");
    }
    for text in ["", "\n", "two words", "secretKey: x"] {
        fs::write(file.path(), text).unwrap();
        assert!(Own::read("timer-proxy", file.path()).is_err(), "{text}");
    }
}
