//! The keys that entries are encrypted with. They are derived from the secret of the proxy's ACL
//! account, so standbys that share the account share the keys.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, LessSafeKey, UnboundKey};
use aws_lc_rs::hmac;
use parking_lot::Mutex;

use super::encryption::EncryptionTransition;
use crate::acl::{ProxyAccount, Signer, derive_key};
use crate::api::peers::Encryption;
use crate::config::Invalid;
use crate::store::Hold;
use crate::util::reload::{Reloadable, read_text, warn_if_world_readable};
use crate::util::text_file::unquote;

const PURPOSE: &str = "timerProxyJournal1";
const MAX_SECRETS_FILE_BYTES: u64 = 16 << 10;
/// The key id of entries that are not encrypted.
pub(crate) const PLAINTEXT: u32 = 0;

#[derive(Clone)]
pub(crate) struct JournalKey {
    pub(crate) id: u32,
    /// `None` without an account.
    master: Option<hmac::Key>,
}

impl JournalKey {
    const PLAINTEXT: Self = Self { id: PLAINTEXT, master: None };

    fn new(material: &str) -> Self {
        let master = hmac::Key::new(hmac::HMAC_SHA256, material.as_bytes());
        let id = hmac::sign(&master, b"id").as_ref().first_chunk().copied().unwrap_or_default();
        Self { id: u32::from_be_bytes(id).max(PLAINTEXT + 1), master: Some(master) }
    }

    /// The cipher for one entry. A key that is used once needs no nonce.
    pub(crate) fn cipher(&self, salt: &[u8; 16]) -> Option<LessSafeKey> {
        let key = hmac::sign(self.master.as_ref()?, salt);
        UnboundKey::new(&AES_256_GCM, key.as_ref()).ok().map(LessSafeKey::new)
    }
}

/// With an account, plaintext entries count as entries with an unknown key, except while the group
/// gets its first account.
#[derive(Default)]
pub(crate) struct Keyring {
    account: Option<Arc<ProxyAccount>>,
    old_secrets: Option<Reloadable<Vec<JournalKey>>>,
    /// The keys of the account's secrets since startup.
    used: Mutex<BTreeMap<u32, JournalKey>>,
    pub(crate) transition: EncryptionTransition,
}

impl Keyring {
    pub(crate) fn new(
        account: Option<Arc<ProxyAccount>>,
        old_secrets_file: Option<&Path>,
    ) -> Result<Self, Invalid> {
        let read = |file: &Path| {
            let watched = file.to_owned();
            let file = file.to_owned();
            let paths = move || vec![watched.clone()];
            Reloadable::read("--journal-old-secrets", paths, move || read_secrets(&file))
        };
        let old_secrets = old_secrets_file.map(read).transpose()?;
        Ok(Self { account, old_secrets, ..Self::default() })
    }

    pub(crate) fn has_file(&self) -> bool {
        self.old_secrets.is_some()
    }

    /// May block on the disk.
    pub(crate) fn reload_if_changed(&self) {
        self.old_secrets.iter().for_each(|secrets| _ = secrets.reload_if_changed());
    }

    pub(crate) fn has_account(&self) -> bool {
        self.account.is_some()
    }

    pub(crate) fn encryption(&self) -> Encryption {
        if self.has_account() { self.transition.state() } else { Encryption::Off }
    }

    /// Removes the right to the proxy's signature from a copy that an earlier release has saved
    /// from an unencrypted journal.
    pub(crate) fn authenticated(&self, mut hold: Hold) -> Hold {
        if !self.has_account() {
            hold.header = Signer::without_grant(hold.header);
        }
        hold
    }

    pub(crate) fn current(&self) -> JournalKey {
        match self.encryption() {
            Encryption::Deferred => JournalKey::PLAINTEXT,
            _ => self.own(),
        }
    }

    fn own(&self) -> JournalKey {
        let Some(account) = &self.account else { return JournalKey::PLAINTEXT };
        let key = JournalKey::new(&account.derive_key(PURPOSE));
        self.used.lock().entry(key.id).or_insert_with(|| key.clone());
        key
    }

    pub(crate) fn get(&self, id: u32) -> Option<JournalKey> {
        if id == PLAINTEXT {
            return (self.encryption() != Encryption::Required).then_some(JournalKey::PLAINTEXT);
        }
        let used = self.used.lock().get(&id).cloned();
        let old = || self.old_secrets.as_ref()?.load().iter().find(|key| key.id == id).cloned();
        used.or_else(|| Some(self.own()).filter(|key| key.id == id)).or_else(old)
    }
}

/// Skips comments, whose words would be guessable keys. A word that starts with `#` still counts as
/// a secret if it is alone on its line and the rest of it is not just letters.
fn words_before_comment(line: &str) -> impl Iterator<Item = &str> {
    let text = line.trim().trim_start_matches('#');
    let is_secret = !text.contains(char::is_whitespace) && !text.chars().all(char::is_alphabetic);
    line.split_whitespace().take_while(move |word| is_secret || !word.starts_with('#'))
}

fn read_secrets(file: &Path) -> Result<Arc<Vec<JournalKey>>, Invalid> {
    let text = read_text(file, MAX_SECRETS_FILE_BYTES)
        .map_err(|Invalid(why)| Invalid(format!("--journal-old-secrets {why}")))?;
    warn_if_world_readable(file);
    let words = text.lines().flat_map(words_before_comment);
    let secrets = words.flat_map(|word| [word, unquote(word.trim_end_matches(','))]);
    let secrets = secrets.filter(|secret| !secret.is_empty());
    Ok(Arc::new(secrets.map(|secret| JournalKey::new(&derive_key(secret, PURPOSE))).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_has_no_secrets() {
        for (line, expected) in [
            ("# old secret", ""),
            ("#old secret", ""),
            ("####", ""),
            ("#old", ""),
            ("s3cret #until May", "s3cret"),
            ("#s3cret", "#s3cret"),
        ] {
            assert_eq!(words_before_comment(line).collect::<String>(), expected, "{line}");
        }
    }
}
