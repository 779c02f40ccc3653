//! Keeps files from the machine's other users.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;

use rustix::fs::Mode;

const OTHERS_READ: u32 = 0o004;
const OTHERS_ENTER: u32 = 0o001;
const OWNER: u32 = 0o700;

/// Makes every file that this process creates private, also those of RocksDB.
pub(crate) fn create_only_private_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Makes a file or directory private if it is open to everyone. One that is only shared with its
/// group stays so, because that is no default.
pub(crate) fn close_to_others(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if (metadata.is_file() || metadata.is_dir()) && mode & (OTHERS_READ | OTHERS_ENTER) != 0 {
        file.set_permissions(Permissions::from_mode(mode & OWNER))?;
    }
    Ok(())
}
