//! Lost entries, expired entries and copied directories. Each ends when the journal protects all
//! messages again, because the guarantees do not cover the loss of a machine before then.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use bytes::Buf;
use rustix::process::Signal;

use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{Group, Side, copy_dir, journal_topic};
use crate::model::Model;
use crate::process::{ProxyProcess, Settings};
use crate::runner::TIMEOUT;
use crate::wire::Record;

/// Positions in an entry that is not encrypted, from a writer with a name of one letter.
const EXPECTED_OFFSET_AT: usize = 6;
const FLAGS_AT: usize = 107;
const BASE_OFFSET_AT: usize = 110;
const REFILLING: u8 = 2;

#[derive(Debug, Clone, Copy)]
pub(super) enum Damage {
    /// The broker loses the entries of the last moments.
    LoseEntries,
    /// The broker deletes all entries except those of the last moments.
    ExpireEntries,
    /// The proxy's disk is replaced with a snapshot from some moments ago.
    RestoreCopy,
    /// A third proxy runs on a snapshot for some moments, with the same flags.
    RunCopy,
}

impl Damage {
    pub(super) const ALL: [Self; 4] =
        [Self::LoseEntries, Self::ExpireEntries, Self::RestoreCopy, Self::RunCopy];

    pub(super) fn apply(self, group: &mut Group, broker: &Model, side: Side, moments: Duration) {
        let topic = journal_topic(side);
        match self {
            Self::LoseEntries => {
                let offset = broker.end_offset(&topic);
                sleep(moments);
                let start_ms = now_ms();
                broker.truncate(&topic, offset);
                await_complete_entry(broker, &topic, 0);
                // All connections were closed, with deliveries and commits in flight.
                group.may_repeat_commits = true;
                group.note_fault(start_ms);
            }
            Self::ExpireEntries => {
                let offset = broker.end_offset(&topic);
                sleep(moments);
                broker.expire(&topic, offset);
                await_complete_entry(broker, &topic, offset as u64);
            }
            Self::RestoreCopy => {
                let snapshot = group.members[side].settings.dir.join("snapshot");
                take_snapshot(group, side, &snapshot);
                sleep(moments);
                group.lose(side);
                std::fs::rename(snapshot, group.data_dir(side)).unwrap();
                group.may_repeat_commits = true;
                group.start(side);
            }
            Self::RunCopy => run_copy(group, side, moments),
        }
        group.await_recovery();
        group.await_journal(1 - side, side, |it| it["problems"][0].is_null());
    }
}

fn take_snapshot(group: &Group, side: Side, to: &Path) {
    group.process(side).signal(Signal::STOP);
    copy_dir(&group.data_dir(side), to);
    group.process(side).signal(Signal::CONT);
}

fn run_copy(group: &Group, side: Side, duration: Duration) {
    let original = &group.members[side];
    let settings = Settings {
        listen: "127.0.0.1:0".into(),
        admin: "127.0.0.1:0".into(),
        data_dir: original.settings.dir.join("copy"),
        ..original.settings.clone()
    };
    take_snapshot(group, side, &settings.data_dir);
    let copy = ProxyProcess::start_unsettled(settings);
    sleep(duration);
    drop(copy);
}

/// Waits for a new valid entry that is not part of a refill, with a base of at least `min_base`.
fn await_complete_entry(broker: &Model, topic: &str, min_base: u64) {
    let earlier = broker.read_topic(topic).len();
    let is_complete = |entry: &Record| {
        let number_at = |at: usize| entry.body.slice(at..).get_u64();
        // A standby's probe has no header.
        entry.body.len() >= BASE_OFFSET_AT + 8
            && number_at(EXPECTED_OFFSET_AT) == entry.queue_offset.cast_unsigned()
            && entry.body[FLAGS_AT] & REFILLING == 0
            && number_at(BASE_OFFSET_AT) >= min_base
    };
    let find = || broker.read_topic(topic)[earlier..].iter().any(is_complete).then_some(());
    poll_until(TIMEOUT, || format!("the owner to write {topic} again"), find);
}
