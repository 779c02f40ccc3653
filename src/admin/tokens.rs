//! The admin API tokens of `--admin-token-file`. The file is reloaded when it changes, so a token
//! can be revoked without a restart.
//!
//! ```text
//! # NAME read|full TOKEN
//! dashboard read 6f1c0a0e5d7b4f0f
//! payments  full 9b2d4e8c7a615f30
//! ```

use std::path::Path;
use std::sync::Arc;

use axum::http::Method;
use subtle::ConstantTimeEq;

use crate::config::Invalid;
use crate::util::reload::{self, Reloadable, read_text};

/// Enough for about 1,000 tokens.
const MAX_FILE_BYTES: u64 = 128 << 10;
/// Shorter tokens could be guessed.
const MIN_TOKEN_LEN: usize = 16;

/// What a token allows. `Write` includes `Read`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    Read,
    Write,
}

impl Permission {
    pub(super) fn of(method: &Method) -> Self {
        if matches!(*method, Method::GET | Method::HEAD) { Self::Read } else { Self::Write }
    }
}

#[derive(Debug)]
pub(crate) struct Tokens {
    entries: Arc<Reloadable<Vec<Token>>>,
}

struct Token {
    name: Arc<str>,
    permission: Permission,
    secret: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?}", self.name, self.permission)
    }
}

impl Tokens {
    pub(crate) fn read(file: &Path) -> Result<Self, Invalid> {
        let (paths, file) = (vec![file.to_owned()], file.to_owned());
        let load = move || read(&file).map(Arc::new);
        let entries = Reloadable::read("--admin-token-file", move || paths.clone(), load)?;
        Ok(Self { entries: Arc::new(entries) })
    }

    /// Returns the token's name and permission. Runs in constant time for a given secret length.
    pub(super) fn authenticate(&self, secret: &str) -> Option<(Arc<str>, Permission)> {
        let mut found = None;
        // No early exit: the timing must not reveal which token matched.
        for token in self.entries.load().iter() {
            if token.secret.as_bytes().ct_eq(secret.as_bytes()).into() {
                found = Some((Arc::clone(&token.name), token.permission));
            }
        }
        found
    }

    /// A token with full permission, for requests to peers that use the same token file.
    pub(crate) fn peer_token(&self) -> Option<String> {
        let tokens = self.entries.load();
        let full = tokens.iter().find(|token| token.permission == Permission::Write);
        full.map(|token| token.secret.clone())
    }

    /// Reloads the file when it changes. While it is invalid, the previous tokens stay in effect.
    pub(crate) async fn watch(&self) {
        let mut poll = reload::PollTimer::default();
        loop {
            poll.wait().await;
            let entries = Arc::clone(&self.entries);
            // Fails only while the runtime shuts down.
            drop(tokio::task::spawn_blocking(move || entries.reload_if_changed()).await);
        }
    }
}

fn read(file: &Path) -> Result<Vec<Token>, Invalid> {
    let text = read_text(file, MAX_FILE_BYTES)?;
    parse(&text).map_err(|why| Invalid(format!("{}: {why}", file.display())))
}

fn parse(text: &str) -> Result<Vec<Token>, Invalid> {
    let mut tokens: Vec<Token> = Vec::new();
    for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        // Errors do not quote the line, because it may contain a secret.
        let line_error = |why: &str| Invalid(format!("line {}: {why}", number + 1));
        let fields: Vec<_> = line.split_whitespace().collect();
        let (name, permission, secret) = match *fields.as_slice() {
            [] => continue,
            [first, ..] if first.starts_with('#') => continue,
            [name, "read", secret] => (name, Permission::Read, secret),
            [name, "full", secret] => (name, Permission::Write, secret),
            _ => return Err(line_error("expected NAME read TOKEN or NAME full TOKEN")),
        };
        if secret.len() < MIN_TOKEN_LEN {
            return Err(line_error(&format!(
                "the token has fewer than {MIN_TOKEN_LEN} characters"
            )));
        }
        if tokens.iter().any(|other| other.secret == secret) {
            return Err(line_error("duplicate token"));
        }
        tokens.push(Token { name: name.into(), permission, secret: secret.to_owned() });
    }
    if tokens.is_empty() { Err(Invalid("the file has no tokens".to_owned())) } else { Ok(tokens) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_bom_comments_and_crlf() {
        let text = "\u{feff}# ours\r\n\r\ndashboard read 6f1c0a0e5d7b4f0f\r\n\tpayments  full 9b2d4e8c7a615f30 ";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let tokens = Tokens::read(file.path()).unwrap();
        let authenticate = |secret| {
            tokens.authenticate(secret).map(|(name, permission)| (name.to_string(), permission))
        };
        assert_eq!(
            authenticate("6f1c0a0e5d7b4f0f"),
            Some(("dashboard".to_owned(), Permission::Read))
        );
        assert_eq!(
            authenticate("9b2d4e8c7a615f30"),
            Some(("payments".to_owned(), Permission::Write))
        );
        for wrong in ["", "6f1c0a0e5d7b4f0", "6f1c0a0e5d7b4f0f0", "6F1C0A0E5D7B4F0F"] {
            assert_eq!(authenticate(wrong), None, "{wrong}");
        }
        assert!(!format!("{tokens:?}").contains("6f1c"), "{tokens:?}");
    }

    #[test]
    fn errors_name_the_line_without_quoting_it() {
        for (text, why) in [
            ("", "the file has no tokens"),
            ("# a full 9b2d4e8c7a615f30", "the file has no tokens"),
            ("\na full short", "line 2: the token has fewer than 16 characters"),
            ("a admin 9b2d4e8c7a615f30", "line 1: expected NAME read TOKEN or NAME full TOKEN"),
            ("9b2d4e8c7a615f30", "line 1: expected NAME read TOKEN or NAME full TOKEN"),
            ("a full 9b2d4e8c7a615f30\nb read 9b2d4e8c7a615f30", "line 2: duplicate token"),
        ] {
            assert_eq!(parse(text).unwrap_err().0, why);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_revoked_even_if_the_file_keeps_its_time_and_length() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |secret| {
            std::fs::write(&file, format!("payments full {secret}")).unwrap();
            file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        };
        let (old, new) = ("6f1c0a0e5d7b4f0f", "9b2d4e8c7a615f30");
        write(old);
        let tokens = Tokens::read(file.path()).unwrap();
        write(new);
        // Paused time does not advance while the blocking reload runs.
        let one_poll = std::time::Duration::from_secs(6);
        tokio::time::timeout(one_poll, tokens.watch()).await.unwrap_err();
        assert!(tokens.authenticate(old).is_none() && tokens.authenticate(new).is_some());
    }
}
