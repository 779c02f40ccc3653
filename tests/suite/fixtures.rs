//! Decodes every file in `protocol-fixtures/`, written by RocketMQ's Java classes, and compares the
//! result with its manifest entry.
//!
//! The generator fills each manifest from that release's own decoder, so the expected values are
//! independent of this crate's codec.

mod messages;
mod routes;
mod sends;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::{Frame, FrameCodec, SerializeType};
use rocketmq_timer_proxy::remoting::header::Header;
use rocketmq_timer_proxy::remoting::send::Send;
use serde_json::Value;
use tokio_util::codec::Decoder;

/// The required fixture directories, one per release.
const RELEASES: [&str; 4] = ["4.3.0", "4.9.7", "5.3.3", "ons-1.8.8.8.Final"];

/// The check for each kind of fixture, in addition to those that apply to every frame.
const KINDS: [(&str, Check); 11] = [
    ("request", check_request),
    ("answer", check_response),
    ("send", sends::check_send),
    ("odd_send", sends::check_empty_values),
    ("signed_send", sends::check_send),
    ("batch_send", sends::check_batch),
    ("answer_addresses", routes::check_addresses),
    ("answer_messages", messages::check_in_frame),
    ("check_back", messages::check_in_frame),
    ("stored", messages::check_standalone),
    ("batch_body", sends::check_batch_body),
];

type Check = fn(&ProtocolFixture);

/// One file and its entry in the manifest.
struct ProtocolFixture {
    /// `release/file`.
    name: String,
    bytes: Bytes,
    entry: Value,
}

impl ProtocolFixture {
    fn kind(&self) -> &str {
        self.entry["kind"].as_str().unwrap()
    }

    fn is_frame(&self) -> bool {
        self.entry.get("frame").is_some()
    }

    fn frame(&self) -> Frame {
        Frame::whole(self.bytes.clone()).unwrap().unwrap()
    }

    fn command(&self) -> Command {
        Command::decode(&self.frame()).unwrap()
    }

    fn entries(&self, member: &str) -> &[Value] {
        self.entry[member].as_array().unwrap()
    }
}

fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("protocol-fixtures")
}

fn file_names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).unwrap_or_else(|err| panic!("{}: {err}", dir.display()));
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn manifest(release: &str) -> BTreeMap<String, Value> {
    let text = fs::read_to_string(fixtures_dir().join(release).join("manifest.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

fn load(release: &str, file: &str) -> ProtocolFixture {
    let name = format!("{release}/{file}");
    let bytes =
        fs::read(fixtures_dir().join(&name)).unwrap_or_else(|err| panic!("{name}: {err}")).into();
    ProtocolFixture { bytes, entry: manifest(release).remove(file).unwrap(), name }
}

/// Loads the fixtures of all releases.
fn fixtures() -> Vec<ProtocolFixture> {
    let load_release = |release| {
        manifest(release).into_iter().map(move |(file, entry)| {
            let name = format!("{release}/{file}");
            let bytes = fs::read(fixtures_dir().join(&name));
            let bytes = bytes.unwrap_or_else(|err| panic!("{name}: {err}")).into();
            ProtocolFixture { name, bytes, entry }
        })
    };
    RELEASES.into_iter().flat_map(load_release).collect()
}

/// Runs `check` on every fixture that matches `filter` and names the one that fails. Also fails if
/// none matches.
fn check_each(filter: impl Fn(&ProtocolFixture) -> bool, check: impl Fn(&ProtocolFixture)) {
    let filter: Vec<_> = fixtures().into_iter().filter(filter).collect();
    assert!(!filter.is_empty(), "no fixture matches the filter");
    for fixture in &filter {
        let check = std::panic::AssertUnwindSafe(|| check(fixture));
        assert!(std::panic::catch_unwind(check).is_ok(), "in {}", fixture.name);
    }
}

#[test]
fn manifests_match_files_on_disk() {
    let other_files = ["README.md", "generate.sh", "generator"].map(str::to_owned);
    let expected = RELEASES.map(str::to_owned).into_iter().chain(other_files).collect();
    assert_eq!(file_names(&fixtures_dir()), expected);
    for release in RELEASES {
        let named: BTreeSet<_> = manifest(release).into_keys().collect();
        let mut on_disk = file_names(&fixtures_dir().join(release));
        assert!(on_disk.remove("manifest.json"));
        let mismatched: Vec<_> = on_disk.symmetric_difference(&named).collect();
        assert!(
            mismatched.is_empty(),
            "{release}: only on disk, or only in its manifest: {mismatched:?}"
        );
    }
}

#[test]
fn every_fixture_names_its_generator() {
    check_each(
        |_| true,
        |fixture| {
            assert!(fixture.entry["what"].as_str().unwrap().ends_with('.'));
            let generators = fixture.entries("made_by");
            let foreign = |generator: &Value| {
                let generator = generator.as_str().unwrap();
                generator.starts_with("org.apache.rocketmq.")
                    || generator.starts_with("com.aliyun.")
            };
            assert!(!generators.is_empty() && generators.iter().all(foreign), "{generators:?}");
        },
    );
}

#[test]
fn fixtures_contain_only_loopback_addresses() {
    check_each(
        |_| true,
        |fixture| {
            let text = String::from_utf8_lossy(&fixture.bytes).into_owned();
            let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
            let foreign = numbers.find(|number| {
                let address = number.parse::<Ipv4Addr>();
                address.is_ok_and(|address| !address.is_loopback())
            });
            assert_eq!(foreign, None);
        },
    );
}

#[test]
fn every_kind_has_a_passing_check() {
    let found: BTreeSet<_> = fixtures().iter().map(|fixture| fixture.kind().to_owned()).collect();
    let known = KINDS.map(|(kind, _)| kind.to_owned()).into_iter().collect();
    assert_eq!(found, known, "the kinds in the manifests must match KINDS");
    for (kind, check) in KINDS {
        check_each(|fixture| fixture.kind() == kind, check);
    }
}

fn check_request(fixture: &ProtocolFixture) {
    let command = fixture.command();
    assert!(!command.is_response() && Send::of(&command.header).is_none());
    let oneway = ["end-transaction-37", "consumers-changed-40"];
    assert_eq!(command.is_oneway(), oneway.iter().any(|name| fixture.name.contains(name)));
}

fn check_response(fixture: &ProtocolFixture) {
    let command = fixture.command();
    assert!(command.is_response() && !command.is_oneway() && Send::of(&command.header).is_none());
}

#[test]
fn frames_decode_when_split_at_any_offset() {
    check_each(ProtocolFixture::is_frame, |fixture| {
        let twice = [&fixture.bytes[..], &fixture.bytes].concat();
        let whole = Some(fixture.frame());
        for cut in 0..twice.len() {
            let mut buffer = BytesMut::from(&twice[..cut]);
            let before = FrameCodec.decode(&mut buffer).unwrap();
            assert_eq!(before.is_some(), cut >= fixture.bytes.len(), "cut at {cut}");
            buffer.extend_from_slice(&twice[cut..]);
            let first = before.or_else(|| FrameCodec.decode(&mut buffer).unwrap());
            assert_eq!(first, whole, "cut at {cut}");
            assert_eq!(FrameCodec.decode(&mut buffer).unwrap(), whole, "cut at {cut}");
            assert_eq!(FrameCodec.decode(&mut buffer).unwrap(), None);
        }
    });
}

#[test]
fn decoded_headers_match_java() {
    check_each(ProtocolFixture::is_frame, |fixture| {
        let Command { serialize, header, body } = fixture.command();
        let expected = &fixture.entry["frame"];
        let text =
            |member: &str| expected[member].as_str().map(|text| Bytes::from(text.to_owned()));
        let number = |member: &str| i32::try_from(expected[member].as_i64().unwrap()).unwrap();
        let form = if serialize == SerializeType::Json { "JSON" } else { "ROCKETMQ" };
        assert_eq!(expected["serialize"], form);
        assert_eq!(header.code, number("code"));
        assert_eq!(Some(&header.language), text("language").as_ref());
        assert_eq!(header.version, number("version"));
        assert_eq!(header.opaque, number("opaque"));
        assert_eq!(header.flag, number("flag"));
        assert_eq!(header.remark, text("remark"));
        let java = expected["ext"].as_object().unwrap();
        let ours: BTreeMap<_, _> = header.ext.iter().collect();
        assert_eq!(ours.len(), java.len(), "{ours:?}");
        for (key, value) in java {
            // The binary format cannot distinguish empty from null; Java reads null since 4.9.4.
            let none = (serialize == SerializeType::RocketMq).then_some("");
            let value = value.as_str().or(none).unwrap();
            assert_eq!(header.ext.get(key).unwrap(), value.as_bytes(), "{key}");
        }
        assert_eq!(body.len() as u64, expected["body_length"].as_u64().unwrap());
        assert_eq!(u64::from(crc32fast::hash(&body)), expected["body_crc32"].as_u64().unwrap());
    });
}

/// Java writes each field of a signed binary send twice; this codec writes it once.
fn has_duplicates(fixture: &ProtocolFixture) -> bool {
    let hooked = fixture.name.starts_with("4.9.7/") || fixture.name.starts_with("5.3.3/");
    hooked && fixture.kind() == "signed_send" && fixture.name.ends_with("-binary.bin")
}

#[test]
fn frames_round_trip() {
    check_each(ProtocolFixture::is_frame, |fixture| {
        let read = fixture.command();
        let written = read.encode();
        if has_duplicates(fixture) {
            assert!(written.len() + 100 < fixture.bytes.len(), "{} bytes", written.len());
        } else {
            assert_eq!(written, fixture.bytes);
        }
        assert_eq!(Command::decode(&Frame::whole(written).unwrap().unwrap()).unwrap(), read);
        // Converting to the other format loses only an empty remark and the bits of code and
        // version above 16.
        let Command { serialize, mut header, .. } = read;
        let other = match serialize {
            SerializeType::Json => {
                header.code = i32::from(header.code as i16);
                header.version = i32::from(header.version as i16);
                header.remark = header.remark.filter(|remark| !remark.is_empty());
                SerializeType::RocketMq
            }
            SerializeType::RocketMq => SerializeType::Json,
        };
        let mut bytes = Vec::new();
        header.encode(other, &mut bytes);
        assert_eq!(Header::decode(other, &bytes), Ok(header));
    });
}

#[test]
fn proxy_frames_match_java_4_9_7() {
    let from_java = |file: &str| load("4.9.7", file);
    for (file, code, ext) in
        [("route-105", 105, &[("topic", "Orders")][..]), ("cluster-106", 106, &[])]
    {
        for form in [SerializeType::Json, SerializeType::RocketMq] {
            let suffix = if form == SerializeType::Json { "json" } else { "binary" };
            let mut request = Command::request(code, ext, Bytes::new());
            request.header.opaque = 7;
            request.serialize = form;
            assert_eq!(request.encode(), from_java(&format!("{file}-{suffix}.bin")).bytes);
            let theirs = from_java(&format!("answer-route-quoted-{suffix}.bin"));
            let mut response = request.reply(0, None);
            response.body = theirs.frame().body();
            assert_eq!(response.encode(), theirs.bytes);
            let theirs = from_java(&format!("answer-no-route-{suffix}.bin"));
            let remark = theirs.entry["frame"]["remark"].as_str().unwrap();
            assert_eq!(request.reply(17, Some(remark)).encode(), theirs.bytes);
        }
    }
}
