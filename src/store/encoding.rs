//! Little-endian field encoding, and the header and checksum common to all store files.
//!
//! ```text
//!  0 8 bytes magic │ 8 u32 version │ 12 u32 header bytes │ 16 u64 store id │ kind-specific fields
//!    u32 CRC-32 of all preceding bytes, at the end of the header or of the file
//! ```

/// Identifies a file format.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileKind {
    pub(super) magic: &'static [u8; 8],
    /// The version that this release writes.
    pub(super) version: u32,
    /// Total size of the header in bytes.
    pub(super) header_len: usize,
}

// === impl FileKind ===

impl FileKind {
    /// Encodes the common header fields.
    pub(super) fn encode_header(&self, store_id: u64) -> Vec<u8> {
        let mut out = self.magic.to_vec();
        out.put_u32s([self.version, u32_of(self.header_len)]);
        out.put_u64s([store_id]);
        out
    }

    /// Whether `bytes` start with the header for this file kind, version and store.
    pub(super) fn has_header(&self, bytes: &[u8], store_id: u64) -> bool {
        bytes.starts_with(&self.encode_header(store_id))
    }
}

/// Appends little-endian fields to a buffer.
pub(super) trait PutFields {
    fn put_u32s<const N: usize>(&mut self, fields: [u32; N]);
    fn put_u64s<const N: usize>(&mut self, fields: [u64; N]);
    fn put_i64(&mut self, field: i64);
    /// Appends the CRC-32 of the buffer's contents.
    fn append_crc(&mut self);
}

impl PutFields for Vec<u8> {
    fn put_u32s<const N: usize>(&mut self, fields: [u32; N]) {
        self.extend(fields.into_iter().flat_map(u32::to_le_bytes));
    }

    fn put_u64s<const N: usize>(&mut self, fields: [u64; N]) {
        self.extend(fields.into_iter().flat_map(u64::to_le_bytes));
    }

    fn put_i64(&mut self, field: i64) {
        self.extend(field.to_le_bytes());
    }

    fn append_crc(&mut self) {
        let crc = crc32fast::hash(self);
        self.put_u32s([crc]);
    }
}

/// Verifies the trailing CRC-32 and returns the bytes before it.
pub(super) fn verify_crc(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    (u32::from_le_bytes(*crc) == crc32fast::hash(body)).then_some(body)
}

pub(super) fn u16_at(bytes: &[u8], offset: usize) -> Option<u16> {
    bytes.get(offset..)?.first_chunk().map(|b| u16::from_le_bytes(*b))
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().map(|b| u32::from_le_bytes(*b))
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes.get(offset..)?.first_chunk().map(|b| u64::from_le_bytes(*b))
}

pub(super) fn i64_at(bytes: &[u8], offset: usize) -> Option<i64> {
    bytes.get(offset..)?.first_chunk().map(|b| i64::from_le_bytes(*b))
}

/// Converts a length or offset within a segment, which always fits 32 bits.
#[expect(clippy::expect_used, reason = "FORMAT validation keeps segments under 4 GiB")]
pub(super) fn u32_of(len: impl TryInto<u32, Error = std::num::TryFromIntError>) -> u32 {
    len.try_into().expect("lengths inside a segment fit 32 bits")
}
