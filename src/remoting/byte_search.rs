//! Byte search for short strings, eight bytes at a time. Header fields and properties are so short
//! that a wider SIMD search costs more to set up than it saves.

/// Returns the index of the first byte that equals `one` or `other`.
#[inline]
pub(super) fn first_of(one: u8, other: u8, bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGH: u64 = ONES << 7;
    let (words, rest) = bytes.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // Sets the high bit of each matching byte. False positives occur only after a true match.
        let matches_of = |wanted: u8| {
            let diff = word ^ (ONES * u64::from(wanted));
            diff.wrapping_sub(ONES) & !diff & HIGH
        };
        let found = matches_of(one) | matches_of(other);
        if found != 0 {
            return Some(at * 8 + found.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| *byte == one || *byte == other).map(|at| words.len() * 8 + at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_first_of_either_byte_at_any_offset() {
        for len in 0..40 {
            let mut text = vec![b'x'; len];
            assert_eq!(first_of(1, 2, &text), None);
            for at in (0..len).rev() {
                text[at] = 1 + (at % 2) as u8;
                assert_eq!(first_of(1, 2, &text), Some(at), "{text:?}");
            }
        }
        assert_eq!(first_of(b'"', b'\\', b"\x21\x23\xa2\xdc\x5d\x5b\0\xff\\\""), Some(8));
    }
}
