use bytes::Bytes;

use super::*;
use crate::acl::ProxyAccount;
use crate::acl::signature::Secret;

/// Based on the sample `plain_acl.yml` that ships with a broker.
const SAMPLE_ACL: &str = "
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

fn rules(text: &str) -> Result<AclRules, String> {
    let mut rules = AclRules::default();
    rules.add(Path::new("a.yml"), text).map(|_| rules)
}

/// A send to `topic`, signed with the given credentials.
fn signed(topic: &str, key: &str, secret: &str) -> Command {
    let ext = [("b", topic), ("e", "0"), ("i", "A\u{1}é\u{2}")];
    let mut send = Command::request(310, &ext, Bytes::from_static(b"body"));
    Secret::new(secret).sign(key, &mut send);
    send
}

#[test]
fn authorizes_like_a_broker() {
    let rules = rules(SAMPLE_ACL).unwrap();
    let authorize = |send: &Command, from: &str| {
        rules.authorize(send, from.parse().unwrap(), AccessRight::Topic)
    };
    let unsigned = Command::request(310, &[("b", "topicB")], Bytes::new());
    assert_eq!(authorize(&unsigned, "192.168.0.7"), Ok(AuthMethod::Address));
    assert_eq!(authorize(&unsigned, "1.2.3.4"), Err("No accessKey is configured".to_owned()));
    for (topic, key, secret, verdict) in [
        ("topicB", "RocketMQ", "12345678", Ok(AuthMethod::Signature)),
        ("topicA", "RocketMQ", "12345678", Err("No default permission for topicA")),
        ("topicC", "RocketMQ", "12345678", Err("No default permission for topicC")),
        ("other", "RocketMQ", "12345678", Err("No default permission for other")),
        ("topicB", "RocketMQ", "1234567", Err("Check signature failed for accessKey=RocketMQ")),
        ("topicB", "Rocket", "12345678", Err("No acl config for Rocket")),
        ("other", "rocketmq2", "12345678", Ok(AuthMethod::Signature)),
    ] {
        let verdict = verdict.map_err(str::to_owned);
        assert_eq!(authorize(&signed(topic, key, secret), "1.2.3.4"), verdict, "{topic} {key}");
    }
    assert_eq!(
        authorize(&signed("x", "rocketmq2", "wrong"), "192.168.1.9"),
        Ok(AuthMethod::Address)
    );
    let mut changed = signed("topicB", "RocketMQ", "12345678");
    changed.body = Bytes::from_static(b"Body");
    assert!(authorize(&changed, "1.2.3.4").unwrap_err().starts_with("Check signature"));
}

#[test]
fn may_send_distinguishes_denied_from_unlisted() {
    let rules = rules(SAMPLE_ACL).unwrap();
    assert_eq!(
        rules.may_send("RocketMQ", &Command::request(310, &[("b", "topicB")], Default::default())),
        Some(true)
    );
    assert_eq!(
        rules.may_send("RocketMQ", &Command::request(310, &[("b", "topicC")], Default::default())),
        Some(false)
    );
    assert_eq!(
        rules.may_send("unlisted", &Command::request(310, &[("b", "topicB")], Default::default())),
        None
    );
}

#[test]
fn identifies_requests_without_checking_a_topic() {
    let rules = rules(SAMPLE_ACL).unwrap();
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
fn accepts_common_yaml_variations() {
    let account = |text: &str| {
        let rules = rules(text).unwrap_or_else(|why| panic!("{why}: {text}"));
        rules.authorize(
            &signed("T", "shop-orders", "12345678"),
            "1.2.3.4".parse().unwrap(),
            AccessRight::Topic,
        )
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
        assert_eq!(account(&text), Ok(AuthMethod::Signature), "{text}");
    }
    assert!(rules("").unwrap().accounts.is_empty());
}

#[test]
fn errors_include_the_line_number() {
    for (text, line, expected) in [
        ("accounts:\n\t- accessKey: shop-orders", 2, ""),
        ("accounts:\n- accessKey: short\n  secretKey: 12345678", 2, "shorter than 7"),
        ("accounts:\n- accessKey: shop-orders", 2, "secretKey is missing"),
        ("accounts:\n- accessKey: shop-orders\n  secretKey: 01234567", 3, "in quotes"),
        ("accounts:\n- accessKey: shop-orders\n  secretKey: 12e45678", 3, "in quotes"),
        ("accounts:\n  accessKey: shop-orders", 2, "a list"),
        ("globalWhiteRemoteAddresses:\n- 10.0.0.256", 2, "not an address"),
        ("globalWhiteRemoteAddresses:\n- 10.0.0.0/24", 2, "CIDR"),
        ("accounts: []\n---\naccounts: []", 2, "second YAML document"),
        ("accounts: []\n\0", 2, "NUL"),
        ("- accessKey: shop-orders", 1, "expected accounts"),
        ("accounts: &a [*a]", 1, "itself"),
        (&account_file("groupPerms: [G]"), 2, "NAME=PUB"),
        (&account_file("topicPerms: [T=PUB=SUB]"), 2, "NAME=PUB"),
        (&account_file("topicPerms: [], topic_perms: []"), 2, "same field"),
        (&account_file("secretKey: 密码密码"), 2, "shorter than 7"),
    ] {
        let why = rules(text).unwrap_err();
        assert!(why.contains(&format!("line {line}")) && why.contains(expected), "{why}: {text}");
        assert!(!why.contains("12e45678") && !why.contains("01234567"), "leaked a secret: {why}");
    }
}

#[test]
fn reads_all_acl_files_in_the_conf_directory() {
    let dir = tempfile::tempdir().unwrap();
    assert!(AclRules::read(dir.path()).unwrap_err().to_string().contains("plain_acl.yml"));
    let account =
        |secret: &str| format!("accounts:\n- accessKey: shop-orders\n  secretKey: {secret}\n");
    fs::create_dir_all(dir.path().join("acl/team")).unwrap();
    fs::write(dir.path().join("plain_acl.yml"), account("later-one")).unwrap();
    fs::write(dir.path().join("acl/team/a.yaml"), account("first-one")).unwrap();
    fs::write(dir.path().join("acl/notes.txt"), "no: [rules").unwrap();
    let rules = AclRules::read(dir.path()).unwrap();
    let authorize = |secret| {
        rules.authorize(
            &signed("T", "shop-orders", secret),
            [1, 2, 3, 4].into(),
            AccessRight::Topic,
        )
    };
    assert!(authorize("first-one").unwrap_err().starts_with("Check signature"));
    assert!(authorize("later-one").unwrap_err().starts_with("Check signature"));
}

#[test]
fn each_file_that_brokers_read_is_listed_once() {
    let dir = tempfile::tempdir().unwrap();
    let acl = dir.path().join("acl");
    for folder in ["..data", "old.yml"] {
        fs::create_dir_all(acl.join(folder)).unwrap();
        fs::write(acl.join(folder).join("a.yml"), SAMPLE_ACL).unwrap();
    }
    std::os::unix::fs::symlink("..data/a.yml", acl.join("a.yml")).unwrap();
    std::os::unix::fs::symlink(".", acl.join("loop")).unwrap();
    assert_eq!(list_files(dir.path()), [acl.join("a.yml")]);
}

#[test]
fn an_unreadable_directory_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("plain_acl.yml"), SAMPLE_ACL).unwrap();
    std::os::unix::fs::symlink("acl", dir.path().join("acl")).unwrap();
    assert!(AclRules::read(dir.path()).unwrap_err().to_string().contains("/acl: "));
}

/// A file that defines the account `shop-orders` once for each `;`-separated set of fields.
fn account_file(definitions: &str) -> String {
    definitions.split(';').fold("accounts:\n".to_owned(), |file, fields| {
        format!("{file}- {{accessKey: shop-orders, secretKey: 12345678, {fields}}}\n")
    })
}

fn warnings(text: &str) -> Vec<String> {
    AclRules::default().add(Path::new("a.yml"), text).unwrap()
}

#[test]
fn a_duplicate_key_gets_only_what_every_definition_grants() {
    let (publish, listed) = ("defaultTopicPerm: PUB", "whiteRemoteAddress: 1.2.3.*");
    for (one, other, expected) in [
        (publish, "topicPerms: [T=PUB]", Some(AuthMethod::Signature)),
        (publish, "defaultTopicPerm: SUB", None),
        (publish, "admin: true, secretKey: another", None),
        ("admin: true", "admin: false", None),
        (listed, "whiteRemoteAddress: 1.2.3.4", Some(AuthMethod::Address)),
        (listed, "whiteRemoteAddress: 1.2.3.5", None),
    ] {
        for text in
            [account_file(&format!("{one};{other}")), account_file(&format!("{other};{one}"))]
        {
            let send = signed("T", "shop-orders", "12345678");
            let verdict =
                rules(&text).unwrap().authorize(&send, [1, 2, 3, 4].into(), AccessRight::Topic);
            assert_eq!(verdict.ok(), expected, "{text}");
            let start = "line 3: accessKey shop-orders is also defined in a.yml line 2";
            assert!(warnings(&text)[0].starts_with(start));
        }
    }
    assert!(warnings(SAMPLE_ACL).is_empty());
}

#[test]
fn permissions_are_read_as_brokers_read_them() {
    for (fields, may_publish, warns) in [
        ("topicPerms: [T=PUB, T=SUB]", false, true),
        ("topicPerms: [T=DENY, T=PUB]", true, true),
        ("topicPerms: [T == PUB]", true, false),
        ("topicPerms: [T=pub]", false, true),
        ("topicPerms: [T=PUB\u{a0}]", false, true),
        ("topicPerms: [T\u{3000}=PUB]", false, false),
        ("defaultTopicPerm: PUB, topicperms: [T=DENY]", false, false),
        ("default-topic-perm: PUB", true, false),
        ("admin: yes", true, false),
        ("isAdmin: 1, topicPerms: ''", true, false),
        ("admin: 'yes'", false, false),
        ("admin: true, group_perms: [G=SUB]", false, false),
        ("admin: true, <<: {topicPerms: [T=DENY]}", false, false),
        ("topicPerms: [T=PUB], <<: {topicPerms: [T=DENY]}", true, false),
        ("<<: [{admin: false}, {admin: true}]", false, false),
        ("'<<': {admin: true}", false, false),
        ("groupPerms: &id001 [T=PUB], topicPerms: *id001", true, false),
        ("admin: true, # note\u{2028}  topicPerms: [T=DENY]\n  ", false, false),
        ("whiteRemoteAddress: 1:2:3:4:5:6:7:8", false, true),
        ("whiteRemoteAddress: 0:0:0:0:0:0:0:1", false, false),
    ] {
        let text = account_file(fields);
        let granted = rules(&text)
            .unwrap()
            .may_send("shop-orders", &Command::request(310, &[("b", "T")], Default::default()));
        assert_eq!((granted, !warnings(&text).is_empty()), (Some(may_publish), warns), "{fields}");
    }
}

#[test]
fn retry_topics_and_queries_need_their_own_permissions() {
    let retry = Command::request(310, &[("a", "P"), ("b", "%RETRY%G")], Bytes::new());
    let query = Command::request(QUERY_MESSAGE, &[("topic", "T")], Bytes::new());
    for (request, fields, is_allowed) in [
        (&retry, "defaultTopicPerm: PUB, defaultGroupPerm: SUB", false),
        (&retry, "groupPerms: [G=PUB]", false),
        (&retry, "groupPerms: [G=PUB, P=SUB]", true),
        (&query, "topicPerms: [T=PUB]", false),
        (&query, "topicPerms: [T=SUB]", true),
    ] {
        let mut request = request.clone();
        Secret::new("12345678").sign("shop-orders", &mut request);
        let verdict = rules(&account_file(fields)).unwrap().authorize(
            &request,
            [1, 2, 3, 4].into(),
            AccessRight::Topic,
        );
        assert_eq!(verdict.is_ok(), is_allowed, "{fields}");
    }
}

#[test]
fn a_remedy_names_the_permissions_that_allow_the_send() {
    for (sender, topic, remedy, granted) in [
        ("P", "T", "PUB on the topic T", "topicPerms: [T=PUB]"),
        ("G", "%RETRY%G", "PUB|SUB on the group G", "groupPerms: [G=PUB|SUB]"),
        (
            "P",
            "%RETRY%G",
            "PUB on the group G and SUB on the group P",
            "groupPerms: [G=PUB, P=SUB]",
        ),
    ] {
        let send = Command::request(310, &[("a", sender), ("b", topic)], Bytes::new());
        assert_eq!(needed_for(&send), remedy);
        let rules = rules(&account_file(granted)).unwrap();
        assert_eq!(rules.may_send("shop-orders", &send), Some(true), "{granted}");
    }
}

#[test]
fn only_secrets_that_brokers_convert_need_quotes() {
    let read = |secret| rules(&account_file(&format!("secretKey: {secret}")));
    for secret in
        ["0b3f9a77c1", "0xsecret1", "1234-5678", "1.2.3.4.5", "-1234567", "!!str 01234567"]
    {
        assert!(read(secret).is_ok(), "{secret}");
    }
    let dates = ["2024-01-15", "2024-01-15T10:00:00Z"];
    let numbers = ["-0x123456", "0b1010101", "1234_5678", "+1234567", "12:30:45", "1234.5670"];
    for secret in dates.into_iter().chain(numbers) {
        assert!(read(secret).unwrap_err().contains("in quotes"), "{secret}");
    }
}

#[test]
fn alias_expansion_is_bounded() {
    for width in [1, 9] {
        let level = |n| format!("a{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(width));
        let text = format!("a0: &a0 x\n{}", (1..30).map(level).collect::<String>());
        assert!(rules(&text).unwrap_err().contains("expand too far"));
    }
}

#[test]
fn a_syntax_error_names_a_no_break_space() {
    let error = parse("accounts:\n- accessKey:\u{a0}shop\n  secretKey: secret\n").unwrap_err();
    assert!(error.contains("line 2 has a non-ASCII space"), "{error}");
}

#[test]
fn utf_16_is_decoded_and_other_encodings_are_reported() {
    let text = format!("\u{feff}{SAMPLE_ACL}");
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(
            decode(&text.encode_utf16().flat_map(encode).collect::<Vec<_>>()).unwrap(),
            SAMPLE_ACL
        );
    }
    assert!(decode(b"a\0c\0").unwrap_err().contains("UTF-16 without a byte order mark"));
    assert!(decode(b"accounts:\n# caf\xe9").unwrap_err().starts_with("line 2 is not UTF-8"));
}

#[test]
fn secret_file_must_contain_only_the_secret() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for text in ["a-secret-of-ours", "a-secret-of-ours\n", "\u{feff}a-secret-of-ours\r\n"] {
        fs::write(file.path(), text).unwrap();
        let account = ProxyAccount::read("timer-proxy", file.path()).unwrap();
        let mut send = signed("T", "shop-orders", "12345678");
        account.sign(&mut send, crate::acl::Grant::for_operator());
        let signature = send.header.ext.get(SIGNATURE).unwrap().clone();
        assert!(Secret::new("a-secret-of-ours").verify(&send, &signature));
        assert!(!format!("{account:?}").contains("secret-of"), "{account:?}");
    }
    for text in ["", "\n", "two words", "secretKey: x"] {
        fs::write(file.path(), text).unwrap();
        assert!(ProxyAccount::read("timer-proxy", file.path()).is_err(), "{text}");
    }
}

#[test]
fn a_send_back_needs_its_group_and_on_older_brokers_its_topic() {
    let fields = "groupPerms: [pay=SUB], topicPerms: [Orders=PUB]";
    let rules = rules(&account_file(fields)).unwrap();
    for (group, topic, needs_topic, is_allowed) in [
        ("pay", "Orders", true, true),
        ("pay", "Other", true, false),
        ("pay", "Other", false, true),
        ("other", "Orders", false, false),
    ] {
        let mut request =
            Command::request(36, &[("group", group), ("originTopic", topic)], Bytes::new());
        Secret::new("12345678").sign("shop-orders", &mut request);
        let verdict =
            rules.authorize(&request, [1, 2, 3, 4].into(), AccessRight::SendBack { needs_topic });
        assert_eq!(verdict.is_ok(), is_allowed, "{group} {topic} {needs_topic}");
    }
}
