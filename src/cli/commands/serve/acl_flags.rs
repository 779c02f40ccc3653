//! The ACL flags of `serve`.

use std::path::PathBuf;

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::acl::AclSettings;

/// The values of `--acl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AclMode {
    None,
    Probe,
    File,
}

// No doc comment: clap would use it as the description of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "ACL (for brokers with aclEnable=true)")]
pub(crate) struct AclArgs {
    /// How to authenticate and authorize a delayed send before holding it. "none" is for brokers
    /// without ACL, and rejects delayed sends to others. "file" verifies the signature and the topic
    /// permission against --acl-dir. "probe" only has the broker verify one signature per access key
    /// and client host every five minutes, and parks a message that the broker later rejects.
    #[arg(
        long,
        value_name = "MODE",
        default_value = "none",
        value_parser = one_of([("none", AclMode::None), ("probe", AclMode::Probe), ("file", AclMode::File)])
    )]
    acl: AclMode,

    /// A broker's conf directory or an up-to-date copy, with plain_acl.yml and the YAML files in
    /// acl/. Required by --acl file. Reloaded when the files change.
    #[arg(long, value_name = "DIR")]
    acl_dir: Option<PathBuf>,

    /// Access key of the proxy's own account, which needs PUB permission on the delayed topics,
    /// and PUB|SUB on the groups of --retry-delays.
    /// With --acl file, it signs the messages of authorized senders on delivery. Under ACL, this is
    /// required for delay levels, batches, delayed transactions, and relative delays on 5.x.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File that contains only the secret key for --access-key. Reloaded when it changes.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

impl AclArgs {
    pub(crate) fn into_settings(self) -> Result<AclSettings, Invalid> {
        let rules = match (self.acl, self.acl_dir) {
            (AclMode::File, None) => {
                let why = "--acl file requires --acl-dir, a broker's conf directory or a copy";
                return Err(Invalid(why.to_owned()));
            }
            (AclMode::None | AclMode::Probe, Some(_)) => {
                return Err(Invalid("--acl-dir requires --acl file".to_owned()));
            }
            (_, dir) => dir,
        };
        let settings = AclSettings {
            rules,
            probes: self.acl == AclMode::Probe,
            own: self.access_key.zip(self.secret_key_file),
        };
        settings.check()?;
        Ok(settings)
    }
}
