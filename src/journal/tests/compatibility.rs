//! Entries of version 1, which every later release must open. Never regenerate the samples: brokers
//! keep such entries across an upgrade. A new version gets samples of its own.

use super::*;
use crate::journal::format::entry::digest;
use crate::overrides::{Override, Overrides, Pause};

const SECRET: &str = "sample-secret";
const OFFSET: u64 = 61;
/// The key of `hold(1)`. A hold record does not store the hash, but its tombstone does.
const KEY: MessageKey = MessageKey { id: TimerId(1), hash: 0x98c9_9b9f_1060_1cde };

fn sample(name: &str) -> Bytes {
    std::fs::read(sample_path(name)).unwrap().into()
}

fn records() -> Vec<Record> {
    let mut overrides = Overrides::default();
    let (reason, by) = ("maintenance".to_owned(), "ann".to_owned());
    let pause = Pause { since_ms: NOW_MS, until_ms: NOW_MS + 1_000, reason, by };
    overrides.set("orders", Override::Pause(Some(pause)), NOW_MS);
    overrides.set("mails", Override::Rate(Some(100)), NOW_MS + 1);
    overrides.set("broker-b", Override::ForcedRedirect("broker-c".to_owned()), NOW_MS + 2);
    let mut records = vec![Record::Hold(KEY, hold(1))];
    records.extend(completions().map(|it| Record::Tombstone(KEY, it)));
    records.push(Record::Overrides(Box::new(overrides)));
    records
}

#[test]
fn the_plaintext_sample_opens() {
    let body = sample("entry-v1-plaintext.bin");
    let entry = expect_valid(codec().open(OFFSET, &body, &Keyring::default()));
    assert_eq!((entry.key_id, entry.header), (0, header()));
    assert_eq!(decode(entry.records), Some(records()));
}

#[test]
fn the_encrypted_sample_opens_with_the_current_or_an_old_secret() {
    let body = sample("entry-v1-encrypted.bin");
    let rotated = Keyring::new(account("later-secret"), Some(file_with(SECRET).path())).unwrap();
    for keys in [keyring(SECRET), rotated] {
        let entry = expect_valid(codec().open(OFFSET, &body, &keys));
        assert_eq!((entry.key_id, entry.header), (0xa6e7_1bc6, header()));
        assert_eq!(decode(entry.records), Some(records()));
    }
}

/// A data directory remembers its last entry by the digest.
#[test]
fn the_digest_is_stable() {
    assert_eq!(digest(&sample("entry-v1-plaintext.bin")), 0x9e61_99c2_9627_ebc2);
}
