//! The flags of `audit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::cli::commands::audit::Search;
use crate::cli::value_parsers::duration_within;

/// Name the clients whose delayed messages went around the proxy: they came before their time.
///
/// Reads what a topic has got lately, as a consumer does that belongs to no group, and changes nothing. Exit codes: 0 none
/// came early, 3 some did, 1 failed.
#[derive(Debug, Args)]
pub(crate) struct Audit {
    topic: String,

    /// Addresses of the real name servers, separated by semicolons (quote them for the shell).
    #[arg(
        long,
        value_name = "HOST:PORT[;HOST:PORT]",
        env = "ROCKETMQ_TIMER_PROXY_NAMESRV",
        hide_env_values = true
    )]
    namesrv: String,

    /// How far back to read. What is old a broker may have to fetch from its disk.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration_within(("1s", "3660d")))]
    since: Duration,

    /// Account to sign with, where brokers check signatures: it needs SUB on the topic.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File with the secret of --access-key, and nothing else.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

impl Audit {
    pub(crate) fn into_search(self) -> Search {
        let Self { topic, namesrv, since, access_key, secret_key_file } = self;
        Search { namesrv, topic, since, account: access_key.zip(secret_key_file) }
    }
}
