//! The flags of `serve` for clusters that check who sends.

use std::path::PathBuf;

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::acl::AclSettings;

/// See `--acl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    None,
    Probe,
    File,
}

// No documentation: it would become that of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Clusters that check signatures (aclEnable)")]
pub(crate) struct Acl {
    /// What is proved when a message with a delay is accepted: "none" nothing, its broker judges it when it is due;
    /// "probe" its signature, by a question to the broker, once in five minutes for each key; "file" its signature and
    /// the sender's right to the topic, by the rules in --acl-dir.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_ACL",
        hide_env_values = true,
        default_value = "none",
        value_parser = one_of([("none", Mode::None), ("probe", Mode::Probe), ("file", Mode::File)])
    )]
    acl: Mode,

    /// The folder conf of a broker, or a copy of it, with plain_acl.yml and acl/*.yml. Read again when they change.
    #[arg(long, value_name = "DIR", env = "ROCKETMQ_TIMER_PROXY_ACL_DIR", hide_env_values = true)]
    acl_dir: Option<PathBuf>,

    /// Account of the proxy itself, with PUB on the topics of delayed messages. It signs what changes on its way (levels,
    /// relative times, batches) for senders who may send it, which --acl file tells.
    #[arg(
        long,
        value_name = "KEY",
        env = "ROCKETMQ_TIMER_PROXY_ACCESS_KEY",
        hide_env_values = true,
        requires = "secret_key_file"
    )]
    access_key: Option<String>,

    /// File with the secret of --access-key, and nothing else.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_SECRET_KEY_FILE",
        hide_env_values = true,
        requires = "access_key"
    )]
    secret_key_file: Option<PathBuf>,
}

impl Acl {
    pub(crate) fn into_settings(self) -> Result<AclSettings, Invalid> {
        let rules = match (self.acl, self.acl_dir) {
            (Mode::File, None) => {
                let why = "--acl file needs --acl-dir, the folder conf of a broker or a copy of it";
                return Err(Invalid(why.to_owned()));
            }
            (Mode::None | Mode::Probe, Some(_)) => {
                return Err(Invalid("--acl-dir is for --acl file".to_owned()));
            }
            (_, dir) => dir,
        };
        let settings = AclSettings {
            rules,
            probes: self.acl == Mode::Probe,
            own: self.access_key.zip(self.secret_key_file),
        };
        settings.check()?;
        Ok(settings)
    }
}
