//! Whatever the proxy accepts from a client survives an export and an import unchanged.
//!
//! Each case is a frame that goes through the same steps as in a session.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::json::{MAX_ESCAPED_BYTES, MAX_MAP_ENTRIES};
use super::{ExportEntry, message_id, read, write, write_backup};
use crate::acl::{Grant, ProxyAccount, Signer};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::intercept::batch::split_batch;
use crate::intercept::decide::{Decision, decide, is_half};
use crate::intercept::half_message::{committed_message, rewrite_half};
use crate::intercept::hold::signed_record;
use crate::intercept::transaction_marks::TransactionMarks;
use crate::intercept::validate;
use crate::remoting::batch::put_entry;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::command::Command;
use crate::remoting::frame::{Frame, SerializeType};
use crate::remoting::send::{Send, SendField};
use crate::store::{Held, Hold, TimerId};
use crate::util::line_reader::LineReader;

const NOW: EpochMs = 1_800_000_000_000;
const MAX_DELAY_MS: i64 = 3_660 * 86_400_000;
const DEFAULT_CASES: usize = 1_500;
/// Includes GBK, a lone surrogate, and the characters that separate properties and lines.
const FRAGMENTS: [&[u8]; 20] = [
    b"a",
    b"order-7",
    b" ",
    b"\"",
    b"\\",
    b"\n",
    b"\r",
    b"\0",
    b"\x01",
    b"\x02",
    b"\x7f",
    b"\xff",
    b"\xfe",
    b"\xb6\xa9\xb5\xa5",
    b"\xed\xa0\x80",
    b"\xe8\xae\xa2\xe5\x8d\x95",
    b"\xef\xbf\xbd",
    b"\xef\xbb\xbf",
    b"\xf0\x9f\x98\x80",
    b"\xe2\x80\xa8",
];
const TOPICS: [&[u8]; 8] = [
    b"Orders",
    b"%RETRY%group",
    b"%DLQ%group",
    b"ns%a|b-c_d",
    b"with.dot and space",
    b"\xe8\xae\xa2\xe5\x8d\x95",
    b"\xb6\xa9\xb5\xa5",
    &[b't'; 127],
];
const PROPERTY_NAMES: [&str; 6] = ["KEYS", "UNIQ_KEY", "TAGS", "KEYS", "__SHARDINGKEY", "user"];
const EXTRA_FIELDS: [&[u8]; 8] = [
    b"AccessKey",
    b"Signature",
    b"SecurityToken",
    b"timerProxySigns",
    b"timerProxyAsSigned",
    b"bname",
    b"\xff",
    b"\xfe",
];

struct Client(StdRng);

impl Client {
    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.0).unwrap()
    }

    fn text(&mut self) -> Vec<u8> {
        let text: Vec<_> = (0..self.0.random_range(0..4)).map(|_| self.pick(&FRAGMENTS)).collect();
        text.concat().repeat(self.pick(&[1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 700]))
    }

    fn properties(&mut self) -> Vec<u8> {
        let delay_ms = self.pick(&[1, 60_000, MAX_DELAY_MS]);
        let delay = match self.0.random_range(0..5) {
            0 => "DELAY\u{1}3".to_owned(),
            1 => format!("TIMER_DELAY_SEC\u{1}{}", delay_ms / 1_000),
            2 => format!("TIMER_DELAY_MS\u{1}{delay_ms}"),
            3 => format!("TIMER_DELIVER_MS\u{1}{}", NOW + delay_ms),
            _ => format!("__STARTDELIVERTIME\u{1}{}", NOW + delay_ms),
        };
        let mut entries = vec![delay.into_bytes()];
        if self.0.random_ratio(1, 6) {
            entries.push(b"TRAN_MSG\x01true\x02PGROUP\x01group".to_vec());
        }
        for _ in 0..self.0.random_range(0..5) {
            let known = self.pick(&PROPERTY_NAMES).as_bytes().to_vec();
            let name = if self.0.random_ratio(1, 4) { self.text() } else { known };
            entries.push([name, self.text()].join(&1));
        }
        entries.shuffle(&mut self.0);
        entries.join(&2)
    }

    fn body(&mut self) -> Vec<u8> {
        match self.0.random_range(0..4) {
            0 => Vec::new(),
            1 => (0..self.0.random_range(0..300)).map(|_| self.0.random()).collect(),
            _ => self.text(),
        }
    }

    fn send(&mut self) -> Command {
        let code = self.pick(&[10, 310, 310, 320]);
        let is_batch = code == 320 || self.0.random_ratio(1, 6);
        let mut body = if is_batch { Vec::new() } else { self.body() };
        for _ in 0..if is_batch { self.0.random_range(1..4) } else { 0 } {
            put_entry(&mut body, self.0.random(), &self.body(), &self.properties());
        }
        let properties = if is_batch { b"WAIT\x01true".to_vec() } else { self.properties() };
        let mut fields = vec![
            (SendField::ProducerGroup, self.text()),
            (SendField::Topic, self.pick(&TOPICS).into()),
            (SendField::QueueId, self.pick(&["0", "-1", "+3", "007", "2147483647"]).into()),
            // Plain, compressed with zlib or LZ4, and with several tags.
            (SendField::SysFlag, self.pick(&["0", "1", "257", "2"]).into()),
            (SendField::BornTimestamp, self.pick(&["0", "-1", "9223372036854775807"]).into()),
            (SendField::Flag, self.0.random::<i32>().to_string().into()),
            (SendField::Properties, properties),
            (SendField::Batch, is_batch.to_string().into()),
        ];
        fields.shuffle(&mut self.0);
        let mut send = Command::request(code, &[], body.into());
        for (field, value) in fields {
            send.header.ext.set(field.key(code).into(), value.into());
        }
        for _ in 0..self.0.random_range(0..4) {
            send.header.ext.set(self.pick(&EXTRA_FIELDS).into(), self.text().into());
        }
        send.header.version = self.pick(&[0, -1, 407, i32::MAX]);
        send.header.language = self.pick(&["JAVA", "CPP", "", "\u{1}语言"]).into();
        send.serialize = self.pick(&[SerializeType::Json, SerializeType::RocketMq]);
        send
    }

    fn signer(&mut self) -> Signer {
        self.pick(&[Signer::Sender, Signer::SenderVerbatim, Signer::Proxy(Grant::for_operator())])
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Path {
    Single,
    Batch,
    Transaction,
}

/// The records that a session would hold for a request.
fn accept(request: &Command, signer: Signer) -> Vec<(Path, Hold)> {
    let frame = Frame::take(&mut BytesMut::from(&request.encode()[..])).unwrap().unwrap();
    let send = Command::decode(&frame).unwrap();
    let policy = Policy { max_delay_ms: MAX_DELAY_MS, ..Policy::default() };
    let Decision::Hold { due_ms, kind } = decide(&send, NOW, true, &policy) else {
        return Vec::new();
    };
    let is_valid = |send: &Command| validate::check(send, "DefaultCluster").is_ok();
    let record = |send: &Command, due_ms| {
        signed_record(send, signer, "broker-a", due_ms, NOW, "[::1]:9".into(), due_ms % 2 == 0)
    };
    if Send::of(&send.header).unwrap().is_batch() {
        let members = split_batch(&send, NOW, &policy).into_iter().filter(|it| is_valid(&it.send));
        return members.map(|it| (Path::Batch, record(&it.send, it.due_ms))).collect();
    } else if !is_valid(&send) {
        return Vec::new();
    } else if !is_half(&send) {
        return vec![(Path::Single, record(&send, due_ms))];
    }
    let half = stored_half(&rewrite_half(&send, kind, due_ms, true, None).unwrap_or(send));
    let committed = committed_message(&half, NOW, &policy).map(|message| {
        let mut hold = record(&message.send, message.due_ms);
        hold.keys = TransactionMarks::of(&half, "broker-a", false).append_to(&hold.keys);
        (Path::Transaction, hold)
    });
    committed.into_iter().collect()
}

fn stored_half(send: &Command) -> BrokerMessage {
    let view = Send::of(&send.header).unwrap();
    let host = SocketAddr::from(([127, 0, 0, 1], 1));
    let destination = [b"REAL_TOPIC\x01", view.topic(), b"\x02REAL_QID\x011\x02"].concat();
    BrokerMessage {
        queue: 0,
        flag: -1,
        queue_offset: 5,
        log_offset: 640,
        sys_flag: 1,
        is_prepared: false,
        born_ms: NOW,
        born_host: host,
        stored_ms: NOW,
        store_host: host,
        reconsume_times: 0,
        topic: "RMQ_SYS_TRANS_HALF_TOPIC".into(),
        properties: [&destination, view.properties().bytes()].concat().into(),
        body: send.body.clone(),
    }
}

fn account() -> ProxyAccount {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("secret"), "12345678").unwrap();
    ProxyAccount::read("timer-proxy", &dir.path().join("secret")).unwrap()
}

/// Imports the export line and the backup line, on a machine whose clock is a minute behind.
fn check_round_trip(hold: Hold, account: &ProxyAccount) {
    let held = Held { id: TimerId(77), hold };
    let mut file = Vec::new();
    write(&held, Some(account), &mut file).unwrap();
    write_backup(&held, Some(account), &mut file).unwrap();
    let mut lines = LineReader::new(&file[..]).unwrap();
    for marks in ["", " \u{1}r"] {
        let (_, line) = lines.next_line().unwrap().unwrap();
        let start = String::from_utf8_lossy(&line[..line.len().min(2_000)]);
        let imported = read(line, Some(account), NOW - 60_000);
        let imported = imported.unwrap_or_else(|cause| panic!("{cause}: {start}"));
        let [origin] = &imported.origins[..] else { panic!("{start}") };
        assert!(origin.is_original(&held), "{start}");
        let keys = [&held.hold.keys[..], b" ", origin.mark.as_bytes(), marks.as_bytes()].concat();
        assert!(imported.hold == Hold { keys: keys.into(), ..held.hold.clone() }, "{start}");
    }
    assert!(lines.next_line().unwrap().is_none());
}

#[test]
fn every_accepted_message_survives() {
    let mut client = Client(StdRng::seed_from_u64(test_support::seed::seed()));
    let account = account();
    let cases = test_support::variable("CASES").unwrap_or(DEFAULT_CASES);
    let mut counts = [0; 3];
    for _ in 0..cases {
        for (path, hold) in accept(&client.send(), client.signer()) {
            counts[path as usize] += 1;
            check_round_trip(hold, &account);
        }
    }
    assert!(counts.iter().all(|count| *count > cases / 50), "{counts:?}");
}

fn plain_send() -> Command {
    let numbers = ["e", "f", "g", "h"].map(|name| (name, "0"));
    let fields = [&[("b", "T"), ("i", "DELAY\u{1}3")][..], &numbers].concat();
    let send = Command::request(310, &fields, Bytes::new());
    Command { serialize: SerializeType::RocketMq, ..send }
}

#[test]
fn large_headers_survive_within_the_size_of_base64() {
    let numbered = (0..=MAX_MAP_ENTRIES).map(|n| (format!("x{n}").into(), Bytes::new())).collect();
    let filled = |byte| vec![("x".into(), vec![byte; MAX_ESCAPED_BYTES].into())];
    for fields in [numbered, filled(0), filled(0xff), filled(b'a')] {
        let mut send = plain_send();
        let own = send.header.ext.iter().map(|(name, value)| (name.clone(), value.clone()));
        send.header.ext = own.chain::<Vec<_>>(fields).collect();
        let (_, hold) = accept(&send, Signer::Sender).remove(0);
        let mut line = Vec::new();
        write(&Held { id: TimerId(1), hold: hold.clone() }, None, &mut line).unwrap();
        assert!(line.len() < hold.header.len() * 4 / 3 + 1_000, "{}", line.len());
        check_round_trip(hold, &account());
    }
}

#[test]
fn an_edit_takes_precedence_over_the_exact_header_and_keeps_the_other_bytes() {
    let mut send = plain_send();
    send.header.ext.set("i".into(), Bytes::from_static(b"DELAY\x013\x02KEYS\x01\xb6\xa9"));
    let (_, hold) = accept(&send, Signer::Sender).remove(0);
    let held = Held { id: TimerId(1), hold };
    let mut line = Vec::new();
    write(&held, None, &mut line).unwrap();
    let line = String::from_utf8(line).unwrap();
    let edited = line.replace(r#""e":"0""#, r#""e":"2""#).replacen(r#""T""#, r#""U""#, 1);
    let hold = read(edited.as_bytes(), None, NOW).unwrap().hold;
    assert_eq!((hold.lane.queue, &hold.lane.topic[..]), (2, &b"U"[..]));
    assert!(hold.keys.starts_with(b"\xb6\xa9 "));
    let corrupt = line.replace(r#""headerBase64":""#, r#""headerBase64":"AAAA"#);
    assert!(
        read(corrupt.as_bytes(), None, NOW).unwrap_err().to_string().starts_with("headerBase64: ")
    );
}

#[test]
fn a_message_that_was_taken_over_has_its_original_id() {
    let send = Command::request(
        310,
        &[
            ("a", "G"),
            ("b", "T"),
            ("c", "TBW102"),
            ("d", "4"),
            ("e", "0"),
            ("f", "0"),
            ("g", "1"),
            ("h", "0"),
        ],
        "body".into(),
    );
    let mut hold = signed_record(&send, Signer::Sender, "a", NOW + 1, NOW, String::new(), false);
    for original in [None, Some(1 << 50)] {
        original.into_iter().for_each(|id| hold.ensure_origin(TimerId(id)));
        let mut line = Vec::new();
        write(&Held { id: TimerId(77), hold: hold.clone() }, None, &mut line).unwrap();
        let ExportEntry::Export(record) = ExportEntry::parse(&line, NOW).unwrap() else {
            panic!("no message")
        };
        assert_eq!(record.public_id(), Some(message_id::short(original.unwrap_or(77))));
    }
}
