//! A small file system that a test can fill.

use std::path::{Path, PathBuf};
use std::process::Command;

/// A tmpfs that is unmounted on drop.
#[derive(Debug)]
pub struct Tmpfs(PathBuf);

impl Tmpfs {
    pub fn mount(at: &Path, mib: usize) -> Self {
        let size = format!("size={mib}m");
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output();
        let mount = mount.expect("run mount");
        assert!(
            mount.status.success(),
            "cannot mount a tmpfs; this test must run as root: {}",
            String::from_utf8_lossy(&mount.stderr)
        );
        Self(at.to_path_buf())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Unmount lazily, because a failing test leaves files open.
        let umount = Command::new("umount").arg("-l").arg(&self.0).status();
        assert!(umount.expect("run umount").success() || std::thread::panicking());
    }
}
