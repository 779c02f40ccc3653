//! The unique key, keys, tag and name that the history shows. Searches use hashes instead.
//!
//! ```text
//! u8 flags │ u8 unique key bytes │ u8 tag bytes │ unique key │ tag │ [u8 name bytes │ name] │ keys
//! flags: 1 truncated, 2 has a name, 4 replaced, 8 expired, 16 series
//! ```

use bytes::Bytes;

use crate::domain::ending::EndedAs;
use crate::store::marks::producer_keys;
use crate::store::message::Hold;

/// The length limit of the unique key, the tag and the name.
const MAX_NAME_BYTES: usize = 128;
const MAX_KEYS_BYTES: usize = 256;
const HEADER_BYTES: usize = 3;
const MAX_BYTES: usize = HEADER_BYTES + 3 * MAX_NAME_BYTES + 1 + MAX_KEYS_BYTES;
/// In place of a length: the value is unknown or too long.
const ABSENT: u8 = u8::MAX;

const TRUNCATED: u8 = 1;
const HAS_NAME: u8 = 2;
const REPLACED: u8 = 4;
const EXPIRED: u8 = 8;
const SERIES: u8 = 16;

/// Finds the tag in [`Hold::header`], which the store cannot decode. `None` if it is unreadable.
pub(crate) type TagReader = fn(&[u8]) -> Option<&[u8]>;

/// Empty in the records of earlier releases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EncodedLabels(Bytes);

/// Values and keys are omitted instead of shortened, because a prefix could identify another
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Labels<'a> {
    pub(crate) unique_key: Option<&'a [u8]>,
    pub(crate) tag: Option<&'a [u8]>,
    pub(crate) name: Option<&'a [u8]>,
    pub(crate) keys: &'a [u8],
    pub(crate) is_truncated: bool,
}

impl EncodedLabels {
    pub(super) fn of(hold: &Hold, read_tag: TagReader) -> Self {
        let name = hold.name().map(str::as_bytes);
        let mut labels =
            Self::new(&hold.unique_key, read_tag(&hold.header), name, producer_keys(&hold.keys));
        if hold.is_series() {
            labels.set_flag(SERIES);
        }
        labels
    }

    pub(super) fn new(
        unique_key: &[u8],
        tag: Option<&[u8]>,
        name: Option<&[u8]>,
        all_keys: &[u8],
    ) -> Self {
        let names = [Some(unique_key), tag];
        let kept = names.map(|name| name.filter(|name| name.len() <= MAX_NAME_BYTES));
        let keys = match all_keys.get(..=MAX_KEYS_BYTES) {
            Some(start) => &start[..memchr::memrchr(b' ', start).unwrap_or(0)],
            None => all_keys,
        };
        let is_truncated = kept != names || keys.len() < all_keys.len();
        let lengths = kept.map(|name| name.map_or(ABSENT, |name| name.len() as u8));
        let [unique_key, tag] = kept.map(Option::unwrap_or_default);
        let name = name.filter(|name| name.len() <= MAX_NAME_BYTES);
        let name_length = name.map(|name| name.len() as u8);
        let flags = (TRUNCATED * u8::from(is_truncated)) | (HAS_NAME * u8::from(name.is_some()));
        let name = name.unwrap_or_default();
        let parts = [&[flags][..], &lengths, unique_key, tag, name_length.as_slice(), name, keys];
        Self(parts.concat().into())
    }

    pub(super) fn set_ended_as(&mut self, ended_as: EndedAs) {
        self.set_flag(match ended_as {
            EndedAs::Replaced => REPLACED,
            EndedAs::Expired => EXPIRED,
        });
    }

    fn set_flag(&mut self, flag: u8) {
        let mut bytes = self.0.to_vec();
        if let Some(flags) = bytes.first_mut() {
            *flags |= flag;
        }
        self.0 = bytes.into();
    }

    pub(crate) fn is_series(&self) -> bool {
        self.0.first().is_some_and(|flags| flags & SERIES != 0)
    }

    pub(super) fn ended_as(&self) -> Option<EndedAs> {
        match self.0.first()? & (REPLACED | EXPIRED) {
            REPLACED => Some(EndedAs::Replaced),
            EXPIRED => Some(EndedAs::Expired),
            _ => None,
        }
    }

    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        if bytes.len() <= MAX_BYTES { Self(bytes) } else { Self::default() }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn decode(&self) -> Option<Labels<'_>> {
        let (&[flags, key_len, tag_len], mut rest) = self.0.split_first_chunk::<HEADER_BYTES>()?;
        let mut take = |len: u8| match len {
            ABSENT => Some(None),
            _ => rest.split_off(..usize::from(len)).map(Some),
        };
        let unique_key = take(key_len)?;
        let tag = take(tag_len)?;
        let mut name = None;
        if flags & HAS_NAME != 0 {
            let len = *rest.split_off_first()?;
            name = Some(rest.split_off(..usize::from(len))?);
        }
        Some(Labels { unique_key, tag, name, keys: rest, is_truncated: flags & TRUNCATED != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_kept_whole_or_left_out() {
        let name = [b'n'; MAX_NAME_BYTES];
        let keys = [b'k'; MAX_KEYS_BYTES];
        let whole = Labels {
            unique_key: Some(&name),
            tag: Some(&name),
            name: Some(&name),
            keys: &keys,
            is_truncated: false,
        };
        let mut largest = EncodedLabels::new(&name, Some(&name), Some(&name), &keys);
        assert_eq!(largest.ended_as(), None);
        largest.set_ended_as(EndedAs::Expired);
        assert_eq!(largest.ended_as(), Some(EndedAs::Expired));
        assert_eq!(EncodedLabels::from_bytes(largest.0).decode(), Some(whole));

        let long = EncodedLabels::new(&keys, Some(b""), None, &[b"one two ", &keys[..]].concat());
        let cut = Labels {
            unique_key: None,
            tag: Some(b""),
            name: None,
            keys: b"one two",
            is_truncated: true,
        };
        assert_eq!(long.decode(), Some(cut));
    }

    #[test]
    fn absent_and_malformed_labels_show_nothing() {
        for bytes in [&b""[..], b"\0\x01", b"\0\x05\0abc"] {
            assert_eq!(EncodedLabels::from_bytes(bytes.into()).decode(), None);
        }
    }
}
