//! What an operator is to be told of the directory that holds the messages.

use std::fs::metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::anyhow;
use rustix::process::geteuid;

use crate::disk::filesystem_type::Kind;
use crate::store::OpenError;

/// Says where it is, and warns of one that does not last.
pub(super) fn tell(dir: &Path, is_new: bool) {
    let whole = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let holds = if is_new { "nothing: it is new" } else { "what an earlier process left" };
    let dir = whole.display();
    tracing::info!(%dir, holds, "data directory");
    match Kind::of(&whole) {
        Ok(Kind::Memory) => tracing::warn!(
            "--data-dir {dir} is in memory: held messages are lost when this machine stops. Give it a directory on a disk"
        ),
        Ok(Kind::Overlay) => tracing::warn!(
            "--data-dir {dir} belongs to this container: held messages are lost with it. Give it a volume"
        ),
        _ => {}
    }
}

/// Adds to a failure whose the directory is, or what is in it, if that is what is wrong.
pub(super) fn explained(err: OpenError, dir: &Path) -> anyhow::Error {
    let denied = match &err {
        OpenError::Io { source, path, .. } if source.kind() == ErrorKind::PermissionDenied => {
            Some(path.clone())
        }
        _ => None,
    };
    let user = geteuid().as_raw();
    let others = denied.iter().flat_map(|path| path.ancestors()).find_map(|path| {
        let owner = metadata(path).ok()?.uid();
        Some((path, owner))
    });
    let Some((there, owner)) = others.filter(|(_, owner)| *owner != user) else {
        return err.into();
    };
    let remedy = match dir.exists() {
        true => format!("chown -R {user} {}", dir.display()),
        false => format!("install -d -o {user} {}", dir.display()),
    };
    let why = format!(
        "{} belongs to user {owner}, and this process runs as user {user}: {remedy}, or run it as {owner}",
        there.display()
    );
    anyhow!(err).context(why)
}
