//! Keeps files from the machine's other users.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{getegid, geteuid};

use super::shell::ShellCommand;
use crate::config::{Invalid, Settings};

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

/// Whether every user can reach and read the file.
pub(super) fn is_world_readable(path: &Path) -> bool {
    let has = |path: &Path, bit: u32| path.metadata().is_ok_and(|it| it.mode() & bit != 0);
    let Ok(path) = path.canonicalize() else { return false };
    path.is_file()
        && has(&path, OTHERS_READ)
        && path.ancestors().skip(1).all(|dir| has(dir, OTHERS_ENTER))
}

/// Rejects a token or key file that every user can read.
pub(crate) fn check_secret_files(settings: &Settings) -> Result<(), Invalid> {
    let exposed = settings.secret_files().into_iter().find(|(_, file)| is_world_readable(file));
    let Some((flag, file)) = exposed.filter(|_| !settings.accepts_readable_secrets) else {
        return Ok(());
    };
    let remedy = if file.metadata().is_ok_and(|it| it.uid() == geteuid().as_raw()) {
        format!("`{}`", ShellCommand::new("chmod 600").path(file))
    } else {
        let group = ShellCommand::new("chgrp").argument(&getegid().as_raw().to_string()).path(file);
        format!("`{group}` and `{}`", ShellCommand::new("chmod 640").path(file))
    };
    Err(Invalid(format!(
        "every user can read {flag} {}; run {remedy}, or in a container without other users, set \
         --accept-readable-secrets",
        file.display()
    )))
}
