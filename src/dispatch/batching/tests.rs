use std::time::Duration;

use super::*;
use crate::dispatch::lane::{Lane, Pace};
use crate::store::{Due, Home, LaneId, Lsn};

const LETTERS: [(&str, &str); 13] = [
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

fn job(lsn: u64) -> Job {
    let mut lane = Lane::new(&Pace::new(Duration::ZERO), false);
    let home = Home::default();
    lane.push(Due { due_ms: 0, lsn: Lsn(lsn), len: 100, lane: LaneId(1), home });
    let tried = lane.start_batch(Duration::ZERO, 9_000).pop().unwrap();
    Job::new(tried, None, false, false)
}

/// Builds a Java client's send. `changes` overrides fields by their one-letter key or adds new
/// fields. An empty value removes the field.
fn send(code: i32, changes: &[(&str, &str)]) -> Command {
    let change = |letter: &str| changes.iter().find(|(changed, _)| *changed == letter);
    let fields = SendField::ALL.into_iter().filter_map(|field| {
        let letter = field.key(310);
        let value = change(letter).or_else(|| LETTERS.iter().find(|(known, _)| *known == letter));
        Some((field.key(code), value?.1))
    });
    let more = changes.iter().copied().filter(|(key, _)| key.len() > 1);
    let ext: Vec<_> = fields.chain(more).filter(|(_, value)| !value.is_empty()).collect();
    Command::request(code, &ext, Bytes::from_static(b"body"))
}

fn taker(release: i32) -> Taker {
    Taker { release, cluster: "c".to_owned(), proven: false }
}

fn packed(sends: Vec<Command>) -> VecDeque<Parcel> {
    pack((0..).map(job).zip(sends).collect(), Some(&taker(407)))
}

/// The LSNs in each request.
fn shares(parcels: &VecDeque<Parcel>) -> Vec<Vec<u64>> {
    let lsns = |parcel: &Parcel| parcel.jobs.iter().map(|job| job.tried.due.lsn.0).collect();
    parcels.iter().map(lsns).collect()
}

/// Packs the sends into a single request for a broker of this version.
fn request(sends: Vec<Command>, release: i32) -> Command {
    let taker = taker(release);
    let parcels = pack((0..).map(job).zip(sends).collect(), Some(&taker));
    assert_eq!(parcels.len(), 1);
    parcels[0].request(Some(&taker)).unwrap()
}

fn entries(messages: &[(i32, &str)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (flag, properties) in messages {
        put_entry(&mut body, *flag, b"body", properties.as_bytes()).unwrap();
    }
    body
}

#[test]
fn a_batch_has_all_that_its_messages_have() {
    for code in [10, 310] {
        let second =
            send(code, &[("g", "1700000000001"), ("h", "-9"), ("i", "WAIT\u{1}false\u{2}")]);
        let batch = request(vec![send(code, &[]), second], 407);
        let changed = [("g", "1700000000001"), ("h", "0"), ("i", ""), ("m", "true")];
        let expected = LETTERS.into_iter().map(|(letter, value)| {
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
fn a_message_alone_in_a_batch_keeps_its_level_and_gets_nothing() {
    let batch = request(vec![send(310, &[])], 407);
    assert_eq!(batch.header.ext.get("g").unwrap(), "1700000000005");
    assert_eq!(batch.body, entries(&[(7, "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}CLUSTER\u{1}c\u{2}")]));
}

/// Otherwise the broker would delay it again.
#[test]
fn a_plain_send_loses_its_level() {
    let parcels = pack(vec![(job(0), send(310, &[]))], None);
    let plain = parcels[0].request(None).unwrap();
    assert_eq!(
        plain,
        send(310, &[("i", "KEYS\u{1}k\u{2}WAIT\u{1}true\u{2}DUE_TIMESTAMP\u{1}0\u{2}")])
    );
}

#[test]
fn a_refused_batch_becomes_batches_of_one_and_then_plain_sends() {
    let parcel = packed(vec![send(310, &[]); 3]).pop_front().unwrap();
    let mut alone: VecDeque<_> = parcel.apart().collect();
    assert_eq!(shares(&alone), [[0], [1], [2]]);
    assert!(alone.iter().all(|parcel| parcel.is_batch() && !parcel.was_refused));
    let plain: VecDeque<_> = alone.pop_front().unwrap().apart().collect();
    assert_eq!(shares(&plain), [[0]]);
    assert!(!plain[0].is_batch() && plain[0].was_refused);
}

#[test]
fn what_a_batch_has_one_of_keeps_messages_apart_and_in_order() {
    for letter in ["a", "b", "c", "d", "e", "f", "j", "k", "l", "n"] {
        let other = || send(310, &[(letter, "2")]);
        let mine = || send(310, &[]);
        let parcels = packed(vec![mine(), other(), other(), mine(), mine()]);
        assert_eq!(shares(&parcels), [vec![0], vec![1, 2], vec![3, 4]], "{letter}");
        assert!(parcels.iter().all(Parcel::is_batch));
    }
    let parcels = packed(vec![send(310, &[]), send(10, &[]), send(310, &[])]);
    assert_eq!(shares(&parcels), [[0], [1], [2]]);
}

#[test]
fn what_is_stored_otherwise_in_a_batch_goes_in_a_plain_send() {
    let long = format!("a\u{1}{}", "x".repeat(LONG));
    for plain in [
        ("Signature", "x"),
        ("m", "true"),
        ("f", "4"),
        ("f", "9"),
        ("f", "x"),
        ("g", "x"),
        ("g", ""),
        ("h", "2147483648"),
        ("b", "%RETRY%group"),
        ("i", "TRAN_MSG\u{1}true"),
        ("i", "a\u{1}b\u{2}INNER_MULTI_DISPATCH\u{1}%LMQ%1"),
        ("i", &long),
    ] {
        let parcels = packed(vec![send(310, &[plain]), send(310, &[plain])]);
        assert_eq!(shares(&parcels), [[0], [1]], "{plain:?}");
        assert!(!parcels.iter().any(Parcel::is_batch), "{plain:?}");
    }
}

/// This happens when a consumer resends a message that was delivered in a batch.
#[test]
fn a_message_that_has_a_born_time_shares_its_batch_with_nobody() {
    let sent_on = || send(310, &[("i", "BORN_TIMESTAMP\u{1}5")]);
    let parcels = packed(vec![sent_on(), sent_on(), send(310, &[])]);
    assert_eq!(shares(&parcels), [[0], [1], [2]]);
    let batch = parcels[0].request(Some(&taker(407))).unwrap();
    assert_eq!(batch.body, entries(&[(7, "BORN_TIMESTAMP\u{1}5\u{2}CLUSTER\u{1}c\u{2}")]));
}

#[test]
fn a_broker_finds_what_it_would_have_made_of_plain_sends() {
    let kept = "KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}";
    for (release, properties) in [
        (273, format!("{kept}WAIT\u{1}true\u{2}")),
        (332, format!("{kept}WAIT\u{1}true\u{2}")),
        (333, format!("{kept}WAIT\u{1}true\u{2}CLUSTER\u{1}c\u{2}")),
        (394, format!("{kept}WAIT\u{1}true\u{2}CLUSTER\u{1}c\u{2}")),
        (395, format!("{kept}CLUSTER\u{1}c\u{2}")),
        (411, format!("{kept}CLUSTER\u{1}c\u{2}")),
    ] {
        let batch = request(vec![send(310, &[])], release);
        assert_eq!(batch.body, entries(&[(7, &properties)]), "{release}");
    }
}
