use std::time::Duration;

use super::*;
use crate::dispatch::lane::{Lane, LaneConfig};
use crate::store::{Due, Home, LaneId, Lsn};
use crate::upstream::capabilities::BrokerKind;

const SHORT_FIELDS: [(&str, &str); 13] = [
    ("a", "group"),
    ("b", "Orders"),
    ("c", "TBW102"),
    ("d", "4"),
    ("e", "3"),
    ("f", "1"),
    ("g", "1700000000005"),
    ("h", "7"),
    ("i", "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}WAIT\u{1}true"),
    ("j", "0"),
    ("k", "false"),
    ("m", "false"),
    ("n", "broker-a"),
];

fn job(lsn: u64) -> SendJob {
    let mut lane = Lane::new(&LaneConfig::new(Duration::ZERO), false);
    let home = Home::default();
    lane.push(Due { due_ms: 0, lsn: Lsn(lsn), len: 100, lane: LaneId(1), home });
    let attempt = lane.start_batch(usize::MAX, Duration::ZERO, 9_000).pop().unwrap();
    SendJob::new(attempt, None, false, false)
}

/// Builds a Java client's send. `changes` overrides fields by their one-letter key or adds new
/// fields. An empty value removes the field.
fn send(code: i32, changes: &[(&str, &str)]) -> Command {
    let change = |letter: &str| changes.iter().find(|(changed, _)| *changed == letter);
    let fields = SendField::ALL.into_iter().filter_map(|field| {
        let letter = field.key(310);
        let value =
            change(letter).or_else(|| SHORT_FIELDS.iter().find(|(known, _)| *known == letter));
        Some((field.key(code), value?.1))
    });
    let more = changes.iter().copied().filter(|(key, _)| key.len() > 1);
    let ext: Vec<_> = fields.chain(more).filter(|(_, value)| !value.is_empty()).collect();
    Command::request(code, &ext, Bytes::from_static(b"body"))
}

fn batch_target(release: i32) -> BatchTarget {
    BatchTarget {
        kind: BrokerKind::of_version(release),
        cluster: "c".to_owned(),
        send_threads: None,
        has_accepted_batch: false,
    }
}

fn packed(sends: Vec<Command>) -> VecDeque<SendGroup> {
    pack((0..).map(job).zip(sends), Some(&batch_target(407)), Combine::AnyBornTime)
}

/// The LSNs in each request.
fn grouped_lsns(groups: &VecDeque<SendGroup>) -> Vec<Vec<u64>> {
    let lsns = |group: &SendGroup| group.jobs.iter().map(|job| job.attempt.due.lsn.0).collect();
    groups.iter().map(lsns).collect()
}

/// Packs the sends into a single request for a broker of this version.
fn request(sends: Vec<Command>, release: i32) -> Command {
    let target = batch_target(release);
    let groups = pack((0..).map(job).zip(sends), Some(&target), Combine::AnyBornTime);
    assert_eq!(groups.len(), 1);
    groups[0].request(Some(&target)).unwrap()
}

fn entries(messages: &[(i32, &str)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (flag, properties) in messages {
        put_entry(&mut body, *flag, b"body", properties.as_bytes()).unwrap();
    }
    body
}

#[test]
fn batch_preserves_all_message_fields() {
    for code in [10, 310] {
        let second =
            send(code, &[("g", "1700000000001"), ("h", "-9"), ("i", "WAIT\u{1}false\u{2}")]);
        let batch = request(vec![send(code, &[]), second], 407);
        let changed = [("g", "1700000000001"), ("h", "0"), ("i", ""), ("m", "true")];
        let expected = SHORT_FIELDS.into_iter().map(|(letter, value)| {
            let changed = changed.iter().find(|(changed, _)| *changed == letter);
            (letter, changed.map_or(value, |(_, value)| value))
        });
        let expected: Vec<_> = expected.chain([("heldUntilDueByTimerProxy", "true")]).collect();
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let ext: Vec<_> = batch.header.ext.iter().map(|(k, v)| (text(k), text(v))).collect();
        assert_eq!(ext, expected);
        assert_eq!((batch.header.code, batch.header.version), (320, 407));
        let kept = "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}BORN_TIMESTAMP\u{1}1700000000005\u{2}CLUSTER\u{1}c\u{2}";
        let body =
            entries(&[(7, kept), (-9, "BORN_TIMESTAMP\u{1}1700000000001\u{2}CLUSTER\u{1}c\u{2}")]);
        assert_eq!(batch.body, body);
    }
}

/// The batch header already carries the message's born timestamp.
#[test]
fn batch_of_one_keeps_level_and_adds_no_timestamp() {
    let batch = request(vec![send(310, &[])], 407);
    assert_eq!(batch.header.ext.get("g").unwrap(), "1700000000005");
    assert_eq!(batch.body, entries(&[(7, "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}CLUSTER\u{1}c\u{2}")]));
}

/// Otherwise the broker would delay it again.
#[test]
fn plain_send_removes_delay_level() {
    let groups = pack(vec![(job(0), send(310, &[]))], None, Combine::AnyBornTime);
    let plain = groups[0].request(None).unwrap();
    assert_eq!(
        plain,
        send(310, &[("i", "KEYS\u{1}k\u{2}WAIT\u{1}true\u{2}DUE_TIMESTAMP\u{1}0\u{2}")])
    );
}

#[test]
fn rejected_batch_is_halved_down_to_plain_sends() {
    let group = packed(vec![send(310, &[]); 3]).pop_front().unwrap();
    let mut halves = VecDeque::from(group.split_rejected());
    assert_eq!(grouped_lsns(&halves), [vec![0], vec![1, 2]]);
    assert!(halves.iter().all(|group| group.is_batch() && !group.is_batch_fallback));
    let plain = VecDeque::from(halves.pop_front().unwrap().split_rejected());
    assert_eq!(grouped_lsns(&plain), [[0]]);
    assert!(!plain[0].is_batch() && plain[0].is_batch_fallback);
}

#[test]
fn fields_that_the_broker_stores_split_batches_in_order() {
    for letter in ["e", "f", "j"] {
        let other = || send(310, &[(letter, "2")]);
        let default_send = || send(310, &[]);
        let groups = packed(vec![default_send(), other(), other(), default_send(), default_send()]);
        assert_eq!(grouped_lsns(&groups), [vec![0], vec![1, 2], vec![3, 4]], "{letter}");
        assert!(groups.iter().all(SendGroup::is_batch));
    }
}

#[test]
fn a_message_never_overtakes_one_with_a_common_key() {
    let messages =
        [("0", "a "), ("1", "b c "), ("0", "d "), ("0", "c e"), ("1", "a"), ("1", "e"), ("0", "")];
    let sends =
        messages.map(|(flag, keys)| send(310, &[("f", flag), ("i", &format!("KEYS\u{1}{keys}"))]));
    let groups = pack((0..).map(job).zip(sends), Some(&batch_target(407)), Combine::AnyPosition);
    assert_eq!(grouped_lsns(&groups), [vec![0, 2, 6], vec![1, 4], vec![3], vec![5]]);
    assert!(share_a_key(&groups));
    assert!(!share_a_key(&groups.into_iter().step_by(2).collect()));
}

#[test]
fn other_differences_between_clients_share_one_request() {
    let mut sends = vec![send(310, &[]), send(10, &[]), send(310, &[("j", ""), ("n", "")])];
    sends.extend(
        ["a", "c", "d", "k", "l", "n", "bname", "ReqT"].map(|key| send(310, &[(key, "2")])),
    );
    let reversed: Vec<_> = SHORT_FIELDS.into_iter().rev().collect();
    let mut go = Command::request(310, &reversed, Bytes::from_static(b"body"));
    (go.header.language, go.header.version) = ("GO".into(), 317);
    sends.push(go);
    assert_eq!(grouped_lsns(&packed(sends)), [Vec::from_iter(0..12)]);
}

#[test]
fn a_signature_is_removed_only_if_that_allows_a_batch() {
    let credentials = [("AccessKey", "a"), ("OnsChannel", "ALIYUN"), ("Signature", "s")];
    let signed = send(10, &credentials);
    let (mut unsigned, mut kept) = (signed.clone(), Credentials::default());
    unsign(&mut unsigned, &mut kept);
    assert_eq!((unsigned, kept.fallback), (send(10, &[]), Some(Box::new(signed))));

    let plain = send(10, &[("Signature", "s"), ("unknown", "x")]);
    let (mut unchanged, mut kept) = (plain.clone(), Credentials::default());
    unsign(&mut unchanged, &mut kept);
    assert_eq!((unchanged, kept.fallback), (plain, None));
}

#[test]
fn unbatchable_messages_use_plain_sends() {
    let long = format!("a\u{1}{}", "x".repeat(MAX_PROPERTIES_BYTES));
    for plain in [
        ("Signature", "x"),
        ("m", "true"),
        ("f", "4"),
        ("f", "9"),
        ("f", "x"),
        ("g", "x"),
        ("j", "x"),
        ("g", ""),
        ("h", "2147483648"),
        ("b", "%RETRY%group"),
        ("i", "TRAN_MSG\u{1}true"),
        ("i", "a\u{1}b\u{2}INNER_MULTI_DISPATCH\u{1}%LMQ%1"),
        ("i", &long),
    ] {
        let groups = packed(vec![send(310, &[plain]), send(310, &[plain])]);
        assert_eq!(grouped_lsns(&groups), [[0], [1]], "{plain:?}");
        assert!(!groups.iter().any(SendGroup::is_batch), "{plain:?}");
    }
}

/// This happens when a consumer resends a message that was delivered in a batch.
#[test]
fn a_resent_message_shares_a_batch_and_keeps_its_born_timestamp() {
    let batch = request(vec![send(310, &[("i", "BORN_TIMESTAMP\u{1}5")]); 2], 407);
    assert_eq!(batch.body, entries(&[(7, "BORN_TIMESTAMP\u{1}5\u{2}CLUSTER\u{1}c\u{2}"); 2]));
}

#[test]
fn batch_properties_match_plain_send_for_each_version() {
    let kept = "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}";
    for (release, properties) in [
        (273, format!("{kept}WAIT\u{1}true\u{2}")),
        (317, format!("{kept}WAIT\u{1}true\u{2}")),
        (333, format!("{kept}WAIT\u{1}true\u{2}CLUSTER\u{1}c\u{2}")),
        (393, format!("{kept}WAIT\u{1}true\u{2}CLUSTER\u{1}c\u{2}")),
        (395, format!("{kept}CLUSTER\u{1}c\u{2}")),
        (409, format!("{kept}CLUSTER\u{1}c\u{2}")),
    ] {
        let batch = request(vec![send(310, &[])], release);
        assert_eq!(batch.body, entries(&[(7, &properties)]), "{release}");
    }
}
