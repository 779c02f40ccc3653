//! The command line. No other module parses arguments or environment variables into settings.
//!
//! Every usage error is a [`clap::Error`], so that all have the same format and exit code.

pub(crate) mod commands;
mod group;
mod help;
mod run;
mod selection_flags;
mod settings_file;
mod sources;
mod text;
mod topic_flag;
mod value_parsers;

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::audit::AuditArgs;
use crate::cli::commands::send::SendArgs;
use crate::cli::commands::transfer::TransferCommand;
use crate::config::{Invalid, Settings};
use crate::journal::JournalSetup;

use self::commands::admin::flags::{AdminSubcommand, add_common_flags, common_options};
use self::commands::bench::{BenchArgs, BenchChild};
use self::commands::serve::ServeArgs;
pub use self::run::main;
use self::sources::Sources;

/// The exit code for a usage error (`EX_USAGE`).
pub(crate) const EXIT_USAGE: u8 = 64;

/// A flag's environment variable is this prefix plus the flag name in upper snake case.
pub(crate) const ENV_PREFIX: &str = "ROCKETMQ_TIMER_PROXY_";

/// The version and the commit that it was built from.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// Where a command's settings come from.
#[derive(Debug)]
struct Invocation {
    subcommand: String,
    flags: ArgMatches,
    sources: Sources,
}

/// Parses the arguments, the environment and the settings file. `--help` and `--version` also
/// return `Err`; see [`exit_code`].
fn parse_command<I>(args: I) -> Result<(Command, Invocation), clap::Error>
where
    I: IntoIterator<Item = OsString>,
{
    let args = join_negative(args);
    let subcommand = args.get(1).cloned().unwrap_or_default();
    let to_error = |invalid| usage_error_in(&subcommand, invalid);
    let mut command = command();
    if topic_flag::is_given(&command, &args).map_err(to_error)? {
        command = command_with(topic_flag::replace_positional);
    }
    let sources = Sources::read(&command, &args).map_err(to_error)?;
    let args = match sources.complete(args.clone()) {
        Ok(args) => args,
        // Report an invalid flag first, because `sources` is missing all flags after it.
        Err(invalid) => match command.try_get_matches_from(args) {
            Err(error) if error.kind() != ErrorKind::MissingRequiredArgument => return Err(error),
            _ => return Err(to_error(with_warnings(invalid, &sources))),
        },
    };
    let mut matches = command.try_get_matches_from(args).map_err(|error| sources.explain(error))?;
    let parsed = Cli::from_arg_matches(&matches)?.command;
    let (subcommand, flags) = matches.remove_subcommand().unwrap_or_default();
    Ok((parsed, Invocation { subcommand, flags, sources }))
}

/// A misspelled variable is the likely cause of a missing setting.
fn with_warnings(Invalid(cause): Invalid, sources: &Sources) -> Invalid {
    let lines = [vec![cause], sources.systemd_problems(), sources.file_warnings()];
    Invalid(lines.concat().join("\n  tip: "))
}

impl Invocation {
    fn settings(&self, serve: ServeArgs) -> Result<Settings, clap::Error> {
        // `bench-child proxy` has its flags one level deeper.
        let flags = self.flags.subcommand().map_or(&self.flags, |(_, flags)| flags);
        let is_given = |id: &str| flags.value_source(id) != Some(ValueSource::DefaultValue);
        serve.into_settings(is_given).map_err(|invalid| self.usage_error(invalid))
    }

    /// Adds what the machine and the data directory decide.
    fn complete_settings(&self, serve: ServeArgs) -> Result<Settings, clap::Error> {
        JournalSetup::complete_settings(self.settings(serve)?).map_err(|it| self.usage_error(it))
    }

    fn admin_options(&self) -> Result<AdminOptions, clap::Error> {
        let options = common_options(&self.flags)?.with_host_settings(&self.sources);
        options.map_err(|invalid| self.usage_error(invalid))
    }

    fn usage_error(&self, invalid: Invalid) -> clap::Error {
        usage_error_in(&self.subcommand, with_warnings(invalid, &self.sources))
    }
}

/// The clap definition of the command line, for shell completions and man pages.
pub fn command() -> clap::Command {
    command_with(topic_flag::add)
}

fn command_with(topic_form: fn(clap::Command) -> clap::Command) -> clap::Command {
    let command = Cli::command().mut_subcommands(topic_form).mut_subcommands(add_common_flags);
    help::group_commands(command.mut_subcommands(sources::add_flags).mut_subcommands(help::shorten))
}

/// Rewrites `--flag -1s` to `--flag=-1s`. Clap would parse `-1s` as short flags, and its error
/// would not name the flag. This is unambiguous because no short flag is a digit.
fn join_negative(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut joined: Vec<OsString> = Vec::new();
    for arg in args {
        let negative = matches!(arg.as_encoded_bytes(), [b'-', b'0'..=b'9', ..]);
        match joined.last_mut() {
            Some(flag) if negative && is_bare_flag(flag) => {
                flag.push("=");
                flag.push(arg);
            }
            _ => joined.push(arg),
        }
    }
    joined
}

/// Whether `arg` is `--flag` without `=value`.
fn is_bare_flag(arg: &OsStr) -> bool {
    let bytes = arg.as_encoded_bytes();
    bytes.len() > 2 && bytes.starts_with(b"--") && !bytes.contains(&b'=')
}

/// Builds an error that ends with the usage of a subcommand, like clap's own errors.
fn usage_error_in(subcommand: impl AsRef<OsStr>, invalid: Invalid) -> clap::Error {
    let mut command = command();
    // Without this, a subcommand's usage line lacks the binary name.
    command.build();
    match command.find_subcommand_mut(subcommand) {
        Some(subcommand) => subcommand.error(ErrorKind::ValueValidation, invalid),
        None => command.error(ErrorKind::ValueValidation, invalid),
    }
}

/// Returns 0 for `--help` and `--version`, and [`EXIT_USAGE`] for usage errors.
pub(crate) fn exit_code(error: &clap::Error) -> u8 {
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// Returns the variables that start with [`ENV_PREFIX`] but match no flag, and so may be typos.
/// Excludes those that Kubernetes sets for a service of this name, and those used by our scripts.
pub(crate) fn stray_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let command = command();
    let known: Vec<_> = command
        .get_subcommands()
        .flat_map(clap::Command::get_arguments)
        .filter_map(|arg| arg.get_env()?.to_str())
        .collect();
    names
        .filter(|name| {
            name.strip_prefix(ENV_PREFIX).is_some_and(|rest| {
                let is_reserved = ["PORT", "CACHE"].contains(&rest)
                    || ["PORT_", "SERVICE_", "TEST_"].iter().any(|start| rest.starts_with(start));
                !is_reserved && !known.contains(&name.as_str())
            })
        })
        .collect()
}

/// Like [`stray_variables`], for this process, and with those whose prefix is misspelled.
fn stray_environment() -> Vec<String> {
    let names = || std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let has_misspelled_prefix = |name: &String| {
        let prefix = name.get(..ENV_PREFIX.len()).unwrap_or_default();
        prefix != ENV_PREFIX && strsim::levenshtein(&prefix.to_ascii_uppercase(), ENV_PREFIX) <= 2
    };
    let mut stray = stray_variables(names());
    stray.extend(names().filter(has_misspelled_prefix));
    stray
}

/// Delayed messages with any delivery time for stock RocketMQ 4.x.
///
/// Clients use this proxy as their name server. It returns routes with its own addresses, so all
/// their traffic passes through it. Delayed messages are held on disk and delivered to the broker
/// when they are due. All other traffic is relayed unchanged.
#[derive(Debug, Parser)]
#[command(
    name = "rocketmq-timer-proxy",
    version = VERSION,
    max_term_width = 100,
    after_help = "Example: rocketmq-timer-proxy serve --namesrv 10.0.0.1:9876 \
                  --data-dir /var/lib/rocketmq-timer-proxy\n\
                  Then set the clients' name server address to 127.0.0.1:9877.\n\
                  `rocketmq-timer-proxy serve --help` explains every flag."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(Box<ServeArgs>),
    /// Summarize the messages and files in a data directory.
    ///
    /// Lists segments, slot files, and pending messages by topic and broker. The proxy must be
    /// stopped, and the directory is not modified. This is fast because it uses the indexes of full
    /// segments; `verify` reads every record.
    ///
    /// Exit codes: 0 success, 1 corruption found or directory unreadable, 64 usage error.
    Inspect(DataDirArgs),
    /// Check every record in a data directory for corruption.
    ///
    /// Prints the file, offset, length and reason of each corrupt region. The proxy must be
    /// stopped, and the directory is not modified.
    ///
    /// Exit codes: 0 intact, 1 corruption found or directory unreadable, 64 usage error.
    Verify(DataDirArgs),
    #[command(flatten)]
    Admin(AdminSubcommand),
    #[command(flatten)]
    Transfer(TransferCommand),
    /// Send a test message, or resend a backup, as a producer.
    ///
    /// Exit codes: 0 all messages were held or sent, 1 a message failed, was left unsent, or was
    /// delivered early.
    Send(SendArgs),
    /// Check the settings and the environment, before a start or a restart.
    ///
    /// Takes the same flags as `serve`, changes no file, and works while the proxy runs. Without
    /// --namesrv, it checks the packaged service, as that service's user. It loads every file as
    /// `serve` does, reports settings that have no effect, and checks the data directory, name
    /// servers, brokers, peers, clock skew, ports, the open file limit, free space and sync latency.
    ///
    /// Exit codes: 0 the proxy can run (possibly with warnings), 1 a check failed.
    Check(Box<ServeArgs>),
    Audit(AuditArgs),
    Bench(Box<BenchArgs>),
    /// Print a shell completion script.
    ///
    /// Example: `rocketmq-timer-proxy completions bash > /etc/bash_completion.d/rocketmq-timer-proxy`.
    Completions {
        /// Shell to print the script for.
        shell: Shell,
    },
    /// Print the man page.
    ///
    /// Example: `rocketmq-timer-proxy man | man -l -`.
    Man,
    #[command(subcommand, hide = true)]
    BenchChild(BenchChild),
}

#[derive(Debug, Args)]
struct DataDirArgs {
    /// Data directory (--data-dir) of a stopped proxy, or a snapshot of one. It can be left out if
    /// the settings name it.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

#[cfg(test)]
mod tests;
