//! The flags of `audit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::cli::commands::audit::AuditOptions;
use crate::cli::value_parsers::duration_within;

/// Find clients whose delayed messages bypass the proxy.
///
/// Scans a topic's recent messages for any that reached the broker before their due time, or that
/// still have a SCHEDULE_NAME, such as a cancel that consumers received as a message. It needs no
/// running proxy, joins no consumer group and changes nothing.
///
/// Exit codes: 0 no such messages, 1 failed, 3 such messages found.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Topic to scan.
    topic: String,

    /// Addresses of the real name servers, separated by semicolons (quote them for the shell), or
    /// the URL of an address server that lists them, such as `http://HOST:8080/rocketmq/nsaddr`.
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        env = "ROCKETMQ_TIMER_PROXY_NAMESRV",
        hide_env_values = true
    )]
    namesrv: String,

    /// How far back to scan, 1s to 3660d. The broker may have to read older messages from disk.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_within(("1s", "3660d")))]
    since: Duration,

    /// Access key with SUB permission on the topic, if the brokers have ACL enabled.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File that contains only the secret key for --access-key.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

impl AuditArgs {
    pub(crate) fn into_options(self) -> AuditOptions {
        let Self { topic, namesrv, since, access_key, secret_key_file } = self;
        AuditOptions { namesrv, topic, since, account: access_key.zip(secret_key_file) }
    }
}
