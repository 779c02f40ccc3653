//! Starting inputs for the fuzz targets, from the protocol fixtures and the released samples.

use std::fs;
use std::path::Path;

use crate::intercept::hold;
use crate::journal;
use crate::remoting::command::Command;
use crate::remoting::frame::{Frame, SerializeType};
use crate::remoting::send::Send;
use crate::store::{self, Hold};

/// The arrival time of every fuzzed message.
pub(super) const NOW_MS: i64 = 1_800_000_000_000;
/// Larger fixtures only slow the fuzzer down.
const MAX_SEED_BYTES: usize = 4_096;

/// The contents of the files in a directory of the project whose names contain `part`.
fn files(dir: &str, part: &str) -> Vec<Vec<u8>> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.file_name().unwrap().to_string_lossy().contains(part));
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn fixtures(part: &str) -> impl Iterator<Item = Vec<u8>> {
    let versions = ["4.3.0", "4.9.7", "5.3.3", "ons-1.8.8.8.Final"].into_iter();
    let all =
        versions.flat_map(move |version| files(&format!("protocol-fixtures/{version}"), part));
    all.filter(|bytes| bytes.len() <= MAX_SEED_BYTES)
}

fn frames(part: &str) -> impl Iterator<Item = Frame> {
    fixtures(part).map(|bytes| Frame::whole(bytes.into()).unwrap().unwrap())
}

/// The delayed single sends.
fn sends() -> impl Iterator<Item = Command> {
    frames("timer_").map(|frame| Command::decode(&frame).unwrap())
}

fn holds() -> Vec<Hold> {
    let hold = |(index, send): (usize, Command)| {
        let due_ms = NOW_MS + 1_000 * index as i64;
        hold::record(&send, "broker-a", due_ms, NOW_MS, "10.0.0.9:4711".into(), index % 2 == 0)
    };
    sends().enumerate().map(hold).collect()
}

fn headers(part: &str, serialize: SerializeType) -> Vec<Vec<u8>> {
    let frames = frames(part).filter(|frame| frame.serialize() == serialize);
    frames.map(|frame| frame.header().to_vec()).collect()
}

pub(super) fn streams() -> Vec<Vec<u8>> {
    let pairs = fixtures("-json.bin").zip(fixtures("-binary.bin"));
    pairs.map(|(first, second)| [&[7][..], &first, &second].concat()).collect()
}

pub(super) fn json_headers() -> Vec<Vec<u8>> {
    headers("-json.bin", SerializeType::Json)
}

pub(super) fn binary_headers() -> Vec<Vec<u8>> {
    headers("-binary.bin", SerializeType::RocketMq)
}

pub(super) fn properties() -> Vec<Vec<u8>> {
    sends().map(|send| Send::of(&send.header).unwrap().properties().bytes().to_vec()).collect()
}

pub(super) fn batches() -> Vec<Vec<u8>> {
    fixtures("batch-body-").collect()
}

pub(super) fn routes() -> Vec<Vec<u8>> {
    frames("answer-route").chain(frames("answer-cluster")).map(|it| it.body().to_vec()).collect()
}

pub(super) fn acl_files() -> Vec<Vec<u8>> {
    files("tests/fuzz", ".yml")
}

pub(super) fn import_lines() -> Vec<Vec<u8>> {
    let export = files("tests/suite/compat/89519ed", "no-acl.export").concat();
    let lines = export.split(|byte| *byte == b'\n').filter(|line| line.starts_with(br#"{"id""#));
    lines.map(<[u8]>::to_vec).collect()
}

pub(super) fn segments() -> Vec<Vec<u8>> {
    holds().chunks(2).map(store::fuzz_log::encode).collect()
}

pub(super) fn slot_files() -> Vec<Vec<u8>> {
    holds().chunks(3).map(store::fuzz_slots::encode).collect()
}

pub(super) fn journal_entries() -> Vec<Vec<u8>> {
    let mut entries = files("src/journal/tests/samples", "plaintext.bin");
    entries.extend(holds().chunks(2).map(|holds| journal::fuzz::encode(holds).unwrap().into()));
    entries
}

pub(super) fn series_rules() -> Vec<Vec<u8>> {
    let rules = [
        "30s",
        "1h;__STARTDELIVERTIME=0;SCHEDULE_UNTIL=1800007200000",
        "0 9 * * MON-FRI;SCHEDULE_ZONE=Asia/Shanghai;SCHEDULE_UNTIL=2030-12-31T23:59:59+08:00",
        "0 0/20 * * * ? *;SCHEDULE_ZONE=UTC",
        "@daily;SCHEDULE_ZONE=America/Santiago",
        // They start shortly before the clocks go forward and back.
        "30 2 * * *;SCHEDULE_ZONE=Europe/Berlin;__STARTDELIVERTIME=1806100000000",
        "30 2 * * *;SCHEDULE_ZONE=Europe/Berlin;__STARTDELIVERTIME=1824850000000",
    ];
    rules.map(|it| it.replace('=', "\u{1}").replace(';', "\u{2}").into_bytes()).into()
}
