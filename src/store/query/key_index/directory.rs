//! Empties the index directory for a rebuild, deleting only files that the index wrote.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Limits the `NAME.foreign-N` files next to one name.
const MAX_MOVED_ASIDE: u32 = 100;

/// Leaves `dir` as a directory without an index. The directory itself stays: it may be a mount.
pub(super) fn reset(dir: &Path) -> io::Result<()> {
    match dir.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return move_aside(dir).and_then(|()| fs::create_dir(dir)),
        Err(err) if err.kind() == ErrorKind::NotFound => return fs::create_dir(dir),
        Err(err) => return Err(err),
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_index_file) {
            continue;
        }
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        } else {
            move_aside(&entry.path())?;
        }
    }
    Ok(())
}

fn is_index_file(name: &str) -> bool {
    const FIXED: [&str; 6] = ["CURRENT", "IDENTITY", "LOCK", "LOG", "next", "starts"];
    const NUMBERED: [&str; 7] =
        [".sst", ".log", ".dbtmp", "MANIFEST-", "OPTIONS-", "OPTIONS-.dbtmp", "LOG.old."];
    FIXED.contains(&name) || NUMBERED.contains(&&*name.replace(|c: char| c.is_ascii_digit(), ""))
}

#[expect(clippy::disallowed_methods, reason = "a rename that a crash undoes is simply repeated")]
fn move_aside(path: &Path) -> io::Result<()> {
    let is_free =
        |path: &Path| path.symlink_metadata().is_err_and(|err| err.kind() == ErrorKind::NotFound);
    let target = (1..=MAX_MOVED_ASIDE)
        .map(|number| path.with_added_extension(format!("foreign-{number}")))
        .find(|target| is_free(target))
        .ok_or_else(|| io::Error::other("no *.foreign-N name is free"))
        .and_then(|target| fs::rename(path, &target).map(|()| target))
        .map_err(|err| io::Error::other(format!("cannot move {} aside: {err}", path.display())))?;
    tracing::warn!(
        from = %path.display(),
        to = %target.display(),
        "moved a foreign file out of the key index's way; delete it if you do not need it"
    );
    Ok(())
}
