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
use crate::util::reload::{self, Followed, read_text};

/// Enough for about 1,000 tokens.
const MOST: u64 = 128 << 10;
/// Shorter tokens could be guessed.
const SHORTEST: usize = 16;

/// What a token allows. `Write` includes `Read`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum May {
    Read,
    Change,
}

impl May {
    pub(super) fn of(method: &Method) -> Self {
        if matches!(*method, Method::GET | Method::HEAD) { Self::Read } else { Self::Change }
    }
}

#[derive(Debug)]
pub(crate) struct Tokens {
    known: Arc<Followed<Vec<Token>>>,
}

struct Token {
    name: Arc<str>,
    may: May,
    secret: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:?}", self.name, self.may)
    }
}

impl Tokens {
    pub(crate) fn read(file: &Path) -> Result<Self, Invalid> {
        let (paths, file) = (vec![file.to_owned()], file.to_owned());
        let load = move || read(&file).map(Arc::new);
        let known = Followed::read("--admin-token-file", move || paths.clone(), load)?;
        Ok(Self { known: Arc::new(known) })
    }

    /// Returns the token's name and permission. Runs in constant time for a given secret length.
    pub(super) fn whose(&self, secret: &str) -> Option<(Arc<str>, May)> {
        let mut found = None;
        // No early exit: the timing must not reveal which token matched.
        for token in self.known.load().iter() {
            if token.secret.as_bytes().ct_eq(secret.as_bytes()).into() {
                found = Some((Arc::clone(&token.name), token.may));
            }
        }
        found
    }

    /// A token with full permission, for requests to peers that use the same token file.
    pub(crate) fn own(&self) -> Option<String> {
        let tokens = self.known.load();
        let may = tokens.iter().find(|token| token.may == May::Change);
        may.map(|token| token.secret.clone())
    }

    /// Reloads the file when it changes. While it is invalid, the previous tokens stay in effect.
    pub(crate) async fn follow(&self) {
        loop {
            reload::pause().await;
            let known = Arc::clone(&self.known);
            // Fails only while the runtime shuts down.
            drop(tokio::task::spawn_blocking(move || known.look()).await);
        }
    }
}

fn read(file: &Path) -> Result<Vec<Token>, Invalid> {
    let text = read_text(file, MOST)?;
    parse(&text).map_err(|why| Invalid(format!("{}: {why}", file.display())))
}

fn parse(text: &str) -> Result<Vec<Token>, Invalid> {
    let mut tokens: Vec<Token> = Vec::new();
    for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        // Errors do not quote the line, because it may contain a secret.
        let wrong = |why: &str| Invalid(format!("line {}: {why}", number + 1));
        let words: Vec<_> = line.split_whitespace().collect();
        let (name, may, secret) = match *words.as_slice() {
            [] => continue,
            [first, ..] if first.starts_with('#') => continue,
            [name, "read", secret] => (name, May::Read, secret),
            [name, "full", secret] => (name, May::Change, secret),
            _ => return Err(wrong("expected NAME read TOKEN or NAME full TOKEN")),
        };
        if secret.len() < SHORTEST {
            return Err(wrong(&format!("the token has fewer than {SHORTEST} characters")));
        }
        if tokens.iter().any(|known| known.secret == secret) {
            return Err(wrong("duplicate token"));
        }
        tokens.push(Token { name: name.into(), may, secret: secret.to_owned() });
    }
    if tokens.is_empty() { Err(Invalid("the file has no tokens".to_owned())) } else { Ok(tokens) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_as_people_save_it() {
        let text = "\u{feff}# ours\r\n\r\ndashboard read 6f1c0a0e5d7b4f0f\r\n\tpayments  full 9b2d4e8c7a615f30 ";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let tokens = Tokens::read(file.path()).unwrap();
        let whose = |secret| tokens.whose(secret).map(|(name, may)| (name.to_string(), may));
        assert_eq!(whose("6f1c0a0e5d7b4f0f"), Some(("dashboard".to_owned(), May::Read)));
        assert_eq!(whose("9b2d4e8c7a615f30"), Some(("payments".to_owned(), May::Change)));
        for wrong in ["", "6f1c0a0e5d7b4f0", "6f1c0a0e5d7b4f0f0", "6F1C0A0E5D7B4F0F"] {
            assert_eq!(whose(wrong), None, "{wrong}");
        }
        assert!(!format!("{tokens:?}").contains("6f1c"), "{tokens:?}");
    }

    #[test]
    fn a_faulty_line_is_named_and_not_repeated() {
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
        tokio::time::timeout(one_poll, tokens.follow()).await.unwrap_err();
        assert!(tokens.whose(old).is_none() && tokens.whose(new).is_some());
    }
}
