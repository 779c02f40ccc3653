//! Settings for clusters with ACL enabled.

use std::path::PathBuf;

use super::Invalid;

/// How senders are authorized, and which account the proxy signs with.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AclSettings {
    /// A broker's `conf` directory, whose ACL rules are checked before a message is held. If
    /// `None`, only the broker checks permissions.
    pub rules: Option<PathBuf>,
    /// Whether the broker is periodically asked to verify a sender's signature before a hold.
    pub probes: bool,
    /// The proxy's own access key and the path of its secret key file.
    pub own: Option<(String, PathBuf)>,
}

impl AclSettings {
    /// Rejects an access key that is too short for brokers.
    pub fn check(&self) -> Result<(), Invalid> {
        match &self.own {
            Some((key, _)) if key.trim().len() <= 6 => Err(Invalid(
                "--access-key is too short: brokers require more than 6 characters".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// The flag name and value of each setting, in command-line syntax. Never includes the secret.
    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let path = |path: &PathBuf| path.display().to_string();
        let mode = match self.rules {
            Some(_) => "file",
            None if self.probes => "probe",
            None => "none",
        };
        let (key, file) = self.own.clone().unzip();
        vec![
            ("acl", mode.to_owned()),
            ("acl-dir", self.rules.as_ref().map(path).unwrap_or_default()),
            ("access-key", key.unwrap_or_default()),
            ("secret-key-file", file.as_ref().map(path).unwrap_or_default()),
        ]
    }
}
