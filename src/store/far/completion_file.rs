//! Code shared by the two kinds of completion file: the completed set of a sealed slot file, and
//! the completion list of an unsealed one.
//!
//! Each has the generation of the checkpoint that it was written for, and that checkpoint records
//! it. So a missing or outdated file is not mistaken for one with fewer completions.

use std::io;
use std::path::PathBuf;

use super::checkpoint::FileState;
use crate::disk::access;
use crate::store::directory::data_dir::DataDir;
use crate::store::encoding::u32_at;

/// The position of the generation in both headers.
const GENERATION_OFFSET: usize = 28;

/// What `verify` and failed listings say about a damaged file.
pub(super) const DAMAGED: &str = "completions are missing, corrupt or outdated; the next start \
                                  rebuilds them, or sets the slot's messages aside";

pub(in super::super) fn completion_file_path(dir: &DataDir, state: &FileState) -> PathBuf {
    match state.sealed {
        true => dir.completed_set_path(state.number),
        false => dir.completion_list_path(state.number),
    }
}

/// Reads and decodes the completions of a slot file. Returns `none` if it has never had any, and
/// `None` if they are damaged.
pub(super) fn read<T>(
    dir: &DataDir,
    state: &FileState,
    none: T,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> io::Result<Option<T>> {
    Ok(match access::if_exists(access::read(&completion_file_path(dir, state)))? {
        Some(bytes) if u32_at(&bytes, GENERATION_OFFSET) >= state.completions => decode(&bytes),
        Some(_) => None,
        None => state.completions.is_none().then_some(none),
    })
}

/// The error to return when a read needs completions that are damaged.
pub(super) fn damaged_error(dir: &DataDir, state: &FileState) -> io::Error {
    let path = completion_file_path(dir, state);
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {DAMAGED}", path.display()))
}
