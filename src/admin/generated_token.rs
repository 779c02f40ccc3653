//! The admin token of a proxy that has no `--admin-token-file`.
//!
//! It is required once the admin port would otherwise be more open than the brokers. Its file in the
//! data directory keeps that so after a restart, before any broker has responded.
//!
//! A second copy is in the user's home directory. There commands find it without knowing the data
//! directory, and so do that user's other proxies, which need the same token to be peers.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use aws_lc_rs::digest::{SHA256, digest};
use rustix::process::geteuid;
use subtle::ConstantTimeEq;

use crate::disk::Disk;
use crate::util::text_file::read_limited;

const DATA_FILE: &str = "admin-token";
const HOME_FILE: &str = ".rocketmq-timer-proxy-token";
const TOKEN_BYTES: usize = 16;

/// It has no `Debug`, so that its secret cannot reach a log.
pub(crate) struct GeneratedToken {
    file: PathBuf,
    secret: OnceLock<String>,
    /// Set once callers need the token.
    id: OnceLock<String>,
}

impl GeneratedToken {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { file: data_dir.join(DATA_FILE), secret: OnceLock::new(), id: OnceLock::new() }
    }

    /// Whether an earlier run has required it.
    pub(crate) fn is_saved(&self) -> bool {
        self.file.exists()
    }

    /// Reads or generates the token. Blocks.
    pub(crate) fn load(&self) -> io::Result<&str> {
        if let Some(secret) = self.secret.get() {
            return Ok(secret);
        }
        // Generating one is slow, because the library first gathers entropy.
        let own = || read(&self.file).map_or_else(generate, Ok);
        let secret = share_with_user(own).or_else(|err| {
            tracing::info!(%err, "the admin token is not kept in the home directory");
            own()
        })?;
        Ok(self.secret.get_or_init(|| secret))
    }

    /// Makes callers need the token from now on. Blocks.
    pub(crate) fn require(&self, disk: &Disk) -> io::Result<()> {
        let (secret, file) = (self.load()?, self.file.display());
        // A full disk must neither stop the proxy nor leave it open.
        if read(&self.file).as_deref() != Some(secret)
            && let Err(err) = disk.replace(&self.file, format!("{secret}\n").as_bytes())
        {
            tracing::error!(%file, %err, "cannot save the admin token");
        }
        self.id.get_or_init(|| id_of(secret));
        tracing::info!(%file, "the admin API requires the generated token");
        Ok(())
    }

    /// `None` unless it has been loaded.
    pub(crate) fn secret(&self) -> Option<String> {
        self.secret.get().cloned()
    }

    /// `None` unless callers need the token.
    pub(super) fn id(&self) -> Option<&str> {
        self.id.get().map(String::as_str)
    }

    pub(super) fn matches(&self, given: &str) -> bool {
        self.secret.get().is_some_and(|it| it.as_bytes().ct_eq(given.as_bytes()).into())
    }
}

/// The tokens that this user can read: that of a data directory, and then the user's own.
pub(crate) fn readable_tokens(data_dir: Option<&Path>) -> Vec<String> {
    let files = [data_dir.map(|it| it.join(DATA_FILE)), home().map(|it| it.join(HOME_FILE))];
    files.iter().flatten().filter_map(|file| read(file)).collect()
}

/// Names a token without revealing it, so that a command sends it to no other user's proxy.
pub(crate) fn id_of(token: &str) -> String {
    hex(&digest(&SHA256, token.as_bytes()).as_ref()[..8])
}

fn generate() -> io::Result<String> {
    let mut bytes = [0; TOKEN_BYTES];
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_| io::Error::other("the system provides no random numbers"))?;
    Ok(hex(&bytes))
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

/// `None` if the file is missing, unreadable or damaged.
fn read(file: &Path) -> Option<String> {
    let text = String::from_utf8(read_limited(file, 1 << 10).ok()?).ok()?;
    let token = text.trim();
    let is_valid = token.len() == 2 * TOKEN_BYTES && token.bytes().all(|it| it.is_ascii_hexdigit());
    is_valid.then(|| token.to_owned())
}

/// `None` if it belongs to another user, as after `sudo -E`.
fn home() -> Option<PathBuf> {
    let home = PathBuf::from(std::env::var_os("HOME")?);
    (home.metadata().ok()?.uid() == geteuid().as_raw()).then_some(home)
}

/// Returns the user's token, which becomes `own` if there is none.
fn share_with_user(own: impl Fn() -> io::Result<String>) -> io::Result<String> {
    let home = home().ok_or_else(|| io::Error::other("HOME is no directory of this user"))?;
    let path = home.join(HOME_FILE);
    let mut file = File::options().append(true).create(true).mode(0o600).open(&path)?;
    let metadata = file.metadata()?;
    if metadata.uid() != geteuid().as_raw() || metadata.mode() & 0o077 != 0 {
        return Err(io::Error::other(format!("{} is not private; delete it", path.display())));
    }
    // Peers may start at the same time.
    file.lock()?;
    if let Some(token) = read(&path) {
        return Ok(token);
    }
    let own = own()?;
    file.set_len(0)?;
    file.write_all(format!("{own}\n").as_bytes())?;
    Ok(own)
}
