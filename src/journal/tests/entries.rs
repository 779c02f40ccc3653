//! Sealing and opening entries, with and without a key.

use super::*;
use crate::config::journal::MAX_NAME_BYTES;
use crate::journal::format::entry::{ANY_OFFSET, OVERHEAD_BYTES, PROBE, Unreadable, digest};
use crate::journal::format::keys::PLAINTEXT;

const OFFSET: u64 = 7;
const RECORDS: &[u8] = b"confidential records";

fn keyrings() -> [Keyring; 2] {
    [Keyring::default(), keyring("first-secret")]
}

fn entry(keys: &Keyring) -> Bytes {
    seal(OFFSET, &header(), RECORDS, keys)
}

fn with_version(body: &[u8], version: u16) -> Bytes {
    [&body[..4], &version.to_be_bytes(), &body[6..]].concat().into()
}

#[test]
fn an_entry_opens_at_its_offset() {
    for keys in keyrings() {
        for records in [RECORDS, b""] {
            let body = seal(OFFSET, &header(), records, &keys);
            let (key_id, digest) = (keys.current().id, digest(&body));
            let expected = ValidEntry { key_id, digest, header: header(), records: records.into() };
            assert_eq!(expect_valid(codec().open(OFFSET, &body, &keys)), expected);
        }
    }
}

#[test]
fn a_key_hides_the_header_and_the_records() {
    for keys in keyrings() {
        for text in [RECORDS, header().writer.as_bytes()] {
            let is_visible = memchr::memmem::find(&entry(&keys), text).is_some();
            assert_eq!(is_visible, !keys.has_account());
        }
    }
}

/// The nonce is constant, so each entry needs a cipher key of its own.
#[test]
fn sealing_again_gives_another_ciphertext_and_digest() {
    let (key, mut rng) = (keyring("first-secret").current(), StdRng::seed_from_u64(1));
    let [first, second] =
        [(); 2].map(|()| codec().seal(OFFSET, (&header(), RECORDS), &key, &mut rng).unwrap());
    assert_ne!(first[34..66], second[34..66]);
    assert_ne!(digest(&first), digest(&second));
}

#[test]
fn no_entry_with_a_flipped_bit_is_valid() {
    for keys in keyrings() {
        let body = entry(&keys);
        for (index, bit) in (0..body.len()).flat_map(|index| [(index, 0x02), (index, 0x80)]) {
            let mut changed = body.to_vec();
            changed[index] ^= bit;
            let opened = codec().open(OFFSET, &changed.into(), &keys);
            let is_expected = match index {
                4..6 => matches!(opened, Entry::Unreadable(Unreadable::Version(_))),
                6..14 => opened == Entry::Misplaced,
                14..18 => matches!(opened, Entry::Unreadable(Unreadable::Key(_))),
                _ => opened == Entry::Invalid,
            };
            assert!(is_expected, "byte {index}: {opened:?}");
        }
    }
}

#[test]
fn truncated_and_extended_entries_are_invalid() {
    for keys in keyrings() {
        let body = entry(&keys);
        for len in (0..body.len()).filter(|len| *len != PROBE.len()) {
            assert_eq!(codec().open(OFFSET, &body.slice(..len), &keys), Entry::Invalid, "{len}");
        }
        let extended = [&body[..], &[0]].concat().into();
        assert_eq!(codec().open(OFFSET, &extended, &keys), Entry::Invalid);
    }
}

#[test]
fn a_foreign_message_is_invalid_but_the_probe_is_not() {
    let open = |body| codec().open(0, &Bytes::from_static(body), &Keyring::default());
    assert_eq!(open(b"a message from another program, sent to the wrong topic"), Entry::Invalid);
    assert_eq!(open(PROBE), Entry::Misplaced);
}

#[test]
fn an_entry_is_bound_to_its_topic_and_broker() {
    let others = [
        ("RTP_JOURNAL_b", "broker-a"),
        ("RTP_JOURNAL_a", "broker-b"),
        ("RTP_JOURNAL_ab", "roker-a"),
    ];
    for keys in keyrings() {
        for (topic, broker) in others {
            let opened = EntryCodec::new(topic, broker).open(OFFSET, &entry(&keys), &keys);
            assert_eq!(opened, Entry::Invalid, "{topic} {broker}");
        }
    }
}

#[test]
fn a_replay_has_no_effect_even_with_its_offset_rewritten() {
    for keys in keyrings() {
        let body = entry(&keys);
        for offset in [0, OFFSET - 1, OFFSET + 1] {
            assert_eq!(codec().open(offset, &body, &keys), Entry::Misplaced);
            for named in [offset, ANY_OFFSET] {
                let rewritten = [&body[..6], &named.to_be_bytes(), &body[14..]].concat().into();
                assert_eq!(codec().open(offset, &rewritten, &keys), Entry::Invalid);
            }
        }
    }
}

#[test]
fn only_a_handback_request_applies_at_any_offset() {
    let request = EntryHeader { kind: EntryKind::HandbackRequest, ..header() };
    for keys in keyrings() {
        let open = |named, header| codec().open(OFFSET, &seal(named, header, b"", &keys), &keys);
        assert_eq!(open(ANY_OFFSET, &request), Entry::HandbackRequest(request.owner));
        assert_eq!(open(OFFSET, &request), Entry::Invalid);
        assert_eq!(open(ANY_OFFSET, &header()), Entry::Invalid);
    }
}

#[test]
fn a_newer_version_is_unreadable_only_at_its_offset() {
    let keys = Keyring::default();
    let newer = with_version(&entry(&keys), 2);
    // Later versions keep only the first 14 bytes.
    for body in [newer.slice(..14), newer] {
        assert_eq!(codec().open(OFFSET, &body, &keys), Entry::Unreadable(Unreadable::Version(2)));
        assert_eq!(codec().open(OFFSET + 1, &body, &keys), Entry::Misplaced);
    }
    assert_eq!(codec().open(OFFSET, &with_version(&entry(&keys), 0), &keys), Entry::Invalid);
}

#[test]
fn plaintext_is_not_trusted_with_an_account() {
    let keys = Keyring::new(account("first-secret"), Some(file_with("\n\nold\n").path())).unwrap();
    let opened = codec().open(OFFSET, &entry(&Keyring::default()), &keys);
    assert_eq!(opened, Entry::Unreadable(Unreadable::Key(PLAINTEXT)));
}

#[test]
fn an_unknown_key_is_unreadable_only_at_its_offset() {
    let writer = keyring("other-secret");
    let unreadable = Entry::Unreadable(Unreadable::Key(writer.current().id));
    let request = EntryHeader { kind: EntryKind::HandbackRequest, ..header() };
    let request = seal(ANY_OFFSET, &request, b"", &writer);
    for keys in keyrings() {
        assert_eq!(codec().open(OFFSET, &entry(&writer), &keys), unreadable);
        assert_eq!(codec().open(OFFSET + 1, &entry(&writer), &keys), Entry::Misplaced);
        assert_eq!(codec().open(OFFSET, &request, &keys), Entry::Misplaced);
    }
}

#[test]
fn a_known_key_id_does_not_authenticate_an_entry() {
    let keys = keyring("first-secret");
    for writer in [Keyring::default(), keyring("other-secret")] {
        let body = entry(&writer);
        let relabeled = [&body[..14], &keys.current().id.to_be_bytes(), &body[18..]].concat();
        assert_eq!(codec().open(OFFSET, &relabeled.into(), &keys), Entry::Invalid);
    }
}

#[test]
fn old_secrets_open_entries_but_do_not_seal_them() {
    let file = file_with("\u{feff}first-secret\r\n\r\n  second-secret\n");
    let keys = Keyring::new(account("current-secret"), Some(file.path())).unwrap();
    let opens =
        |secret| matches!(codec().open(OFFSET, &entry(&keyring(secret)), &keys), Entry::Valid(_));
    let secrets = ["current-secret", "first-secret", "second-secret", "third-secret"];
    assert_eq!(secrets.map(opens), [true, true, true, false]);
    assert_eq!(keys.current().id, keyring("current-secret").current().id);

    std::fs::write(file.path(), "third-secret").unwrap();
    keys.reload_if_changed();
    assert_eq!(secrets.map(opens), [true, false, false, true]);
}

#[test]
fn a_missing_file_of_old_secrets_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let error = Keyring::new(None, Some(&dir.path().join("missing"))).err().unwrap();
    assert!(error.to_string().starts_with("--journal-old-secrets "), "{error}");
}

#[test]
fn the_largest_header_leaves_half_the_overhead_to_the_broker() {
    let header = EntryHeader { writer: "n".repeat(MAX_NAME_BYTES), ..header() };
    let header = (0..100).fold(header, |it, owner| it.claimed_by(owner, Coverage::default()));
    let len = seal(OFFSET, &header, b"", &keyring("first-secret")).len();
    assert!(len <= OVERHEAD_BYTES / 2, "{len}");
}
