//! The text of a state file: `{"format":1,"crc32":"8 hex digits","generation":7, ...}`.
//!
//! The checksum covers the text after its own field, without trailing white space. Earlier releases
//! neither write nor read `crc32` and `generation`. A file without a checksum is accepted, so an
//! operator who edits one deletes that line.

use std::io;

use memchr::memmem::find;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;
const CHECKSUM_KEY: &[u8] = b"\"crc32\"";
const PLACEHOLDER: &str = "00000000";

#[derive(Serialize, Deserialize)]
pub(super) struct OnDisk<T> {
    format: u32,
    crc32: Option<String>,
    /// Counts the saves of a required file. Zero in other files.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) generation: u64,
    #[serde(flatten)]
    pub(super) value: T,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Returns the reason if the text is invalid.
pub(super) fn decode<T: DeserializeOwned>(text: &[u8]) -> Result<OnDisk<T>, String> {
    let file: OnDisk<T> =
        serde_json::from_slice(text).map_err(|err| format!("corrupt file: {err}"))?;
    if file.format != FORMAT {
        return Err(format!("unknown format {}", file.format));
    }
    if file.crc32.as_ref().is_some_and(|crc32| *crc32 != checksum(text)) {
        return Err("corrupt file: wrong checksum (after an edit, delete the crc32 field)".into());
    }
    Ok(file)
}

pub(super) fn to_text(value: &impl Serialize, generation: u64) -> io::Result<Vec<u8>> {
    Ok(with_checksum(serde_json::to_vec_pretty(&unsealed(value, generation))?))
}

/// The text on a single line.
pub(crate) fn to_line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(with_checksum(serde_json::to_vec(&unsealed(value, 0))?))
}

fn unsealed<T>(value: T, generation: u64) -> OnDisk<T> {
    OnDisk { format: FORMAT, crc32: Some(PLACEHOLDER.to_owned()), generation, value }
}

fn with_checksum(mut text: Vec<u8>) -> Vec<u8> {
    let checksum = checksum(&text);
    if let Some(start) = find(&text, PLACEHOLDER.as_bytes()) {
        text[start..start + PLACEHOLDER.len()].copy_from_slice(checksum.as_bytes());
    }
    text
}

fn checksum(text: &[u8]) -> String {
    let field = &text[find(text, CHECKSUM_KEY).unwrap_or_default()..];
    let covered = &field[find(field, b",").unwrap_or(field.len())..];
    format!("{:08x}", crc32fast::hash(covered.trim_ascii_end()))
}
