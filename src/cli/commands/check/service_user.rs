//! Checks the packaged service as its own user, because root can read files that it cannot.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use anyhow::Context;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};

use crate::cli::settings_file::PACKAGED_DATA_DIR;
use crate::cli::sources::Sources;

/// Applies to this thread and to those that it starts, so call it before the runtime exists.
pub(crate) fn become_service_user(sources: &Sources) -> anyhow::Result<()> {
    if !sources.is_packaged() {
        return Ok(());
    }
    // systemd gives this directory to the unit's user, also if a drop-in names another one.
    let Ok(directory) = std::fs::metadata(PACKAGED_DATA_DIR) else { return Ok(()) };
    let user = directory.uid();
    if geteuid().as_raw() == user {
        return Ok(());
    }
    let mut groups = groups_of(user);
    groups.push(Gid::from_raw(directory.gid()));
    set_thread_groups(&groups)
        .and_then(|()| set_thread_gid(Gid::from_raw(directory.gid())))
        .and_then(|()| set_thread_uid(Uid::from_raw(user)))
        .with_context(|| format!("cannot check the service as its user {user}; run this as root"))
}

/// Asks `id`, because a static binary cannot load the host's user databases.
fn groups_of(user: u32) -> Vec<Gid> {
    let output = Command::new("/usr/bin/id").args(["-G", &user.to_string()]).output();
    let output = output.map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&output);
    text.split_whitespace().filter_map(|id| id.parse().ok()).map(Gid::from_raw).collect()
}
