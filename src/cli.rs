//! Command-line flags to [`crate::config::Settings`]; the only reader of arguments and environment.
//!
//! Whatever is wrong with what the user typed comes back as a [`clap::Error`], so that all refusals look alike
//! and end with the same exit code.

pub(crate) mod commands;
mod run;
mod value_parsers;

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::bench::Options;
use crate::bench::child::Role;
use crate::cli::commands::admin::{AdminCommand, Proxy};
use crate::cli::commands::audit::Search;
use crate::cli::commands::send::Errand;
use crate::cli::commands::transfer::Move;
use crate::config::tls::Identity;
use crate::config::{Config, Invalid, Settings};

use self::commands::admin::flags::{Ask, Send};
use self::commands::audit::flags::Audit;
use self::commands::bench::{Bench, BenchChild};
use self::commands::serve::Serve;
use self::commands::transfer::flags::Moving;
pub use self::run::main;

/// Exit code of a command line that cannot be used (EX_USAGE).
pub const EXIT_USAGE: u8 = 64;

/// Environment variables are this and the flag in capitals.
pub const ENV_PREFIX: &str = "ROCKETMQ_TIMER_PROXY_";

/// What the user wants done.
#[derive(Debug)]
pub(crate) enum Action {
    /// Run the proxy.
    Serve(Box<Settings>),
    /// Say what a data directory holds.
    Inspect(PathBuf),
    /// Check every record of a data directory.
    Verify(PathBuf),
    /// Ask a running proxy.
    Ask(Proxy, Box<AdminCommand>),
    /// Take held messages elsewhere.
    Move(Proxy, Move),
    /// Send a message through one.
    Send(Errand),
    /// See whether the proxy could serve.
    Check(Box<Settings>),
    /// See who sends around the proxy.
    Audit(Search),
    /// Measure the proxy on this machine.
    Bench(Box<Options>),
    /// Be the proxy that `bench` measures, with a clock that is so far ahead.
    BenchProxy(Box<Settings>, Duration),
    /// Be the bare relay that it is compared with, for clients that encrypt if there is a certificate.
    BenchCopy(SocketAddr, Option<Identity>),
}

/// What the user wants done, as [`parse`] tells it. Programs match all of it, so that it can have no further
/// variant.
#[derive(Debug)]
pub enum Task {
    /// Run the proxy.
    Serve(Box<Config>),
    /// Say what a data directory holds.
    Inspect(PathBuf),
    /// Check every record of a data directory.
    Verify(PathBuf),
    /// Measure the proxy on this machine.
    Bench(Box<Options>),
    /// Be what `bench` measures.
    BenchChild(Role),
}

/// Reads the command line and the environment. `Err` is also what `--help` and `--version` print;
/// see [`exit_code`].
fn read<I>(args: I) -> Result<Action, clap::Error>
where
    I: IntoIterator<Item = OsString>,
{
    let action = match Cli::try_parse_from(join_negative(args))?.command {
        Command::Serve(serve) => serve.into_settings().map(Box::new).map(Action::Serve),
        Command::Inspect(Offline { dir }) => Ok(Action::Inspect(dir)),
        Command::Verify(Offline { dir }) => Ok(Action::Verify(dir)),
        Command::Ask(ask) => {
            let (proxy, command) = ask.into_command();
            Ok(Action::Ask(proxy, Box::new(command)))
        }
        Command::Move(moving) => {
            let (proxy, wanted) = moving.into_move();
            Ok(Action::Move(proxy, wanted))
        }
        Command::Send(send) => Ok(Action::Send(send.into_errand())),
        Command::Audit(audit) => Ok(Action::Audit(audit.into_search())),
        Command::Check(serve) => serve.into_settings().map(Box::new).map(Action::Check),
        Command::Bench(bench) => Ok(Action::Bench(Box::new(bench.into_options()))),
        Command::BenchChild(child) => child.into_action(),
    };
    action.map_err(serve_error)
}

/// Reads the command line and the environment for programs that do themselves what was asked; [`main`] does it
/// for them. What a [`Task`] has no room for is refused. `Err` is also what `--help` and `--version` print; see
/// [`exit_code`].
pub fn parse<I>(args: I) -> Result<Task, clap::Error>
where
    I: IntoIterator<Item = OsString>,
{
    let known = |settings: Box<Settings>| Config::try_from(*settings).map(Box::new);
    let task = match read(args)? {
        Action::Serve(settings) => known(settings).map(Task::Serve),
        Action::Inspect(dir) => Ok(Task::Inspect(dir)),
        Action::Verify(dir) => Ok(Task::Verify(dir)),
        Action::Bench(options) => Ok(Task::Bench(options)),
        Action::Ask(..)
        | Action::Move(..)
        | Action::Send(_)
        | Action::Check(_)
        | Action::Audit(_) => Err(Invalid("this program asks no other proxy".to_owned())),
        Action::BenchProxy(settings, ahead) => {
            known(settings).map(|config| Task::BenchChild(Role::Proxy(config, ahead)))
        }
        Action::BenchCopy(to, _) => Ok(Task::BenchChild(Role::Copy(to))),
    };
    task.map_err(serve_error)
}

/// The command line as clap knows it, for completions and manual pages.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Joins a flag and a value such as `-1s`, which clap would take for flags of one letter and refuse
/// without saying whose value it is. No flag is a digit, so this misreads nothing.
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

/// `--flag` without a value of its own.
fn is_bare_flag(arg: &OsStr) -> bool {
    let bytes = arg.as_encoded_bytes();
    bytes.len() > 2 && bytes.starts_with(b"--") && !bytes.contains(&b'=')
}

/// A refusal that ends with the usage of `serve`, as clap's own do.
fn serve_error(invalid: Invalid) -> clap::Error {
    let mut command = Cli::command();
    // Without it the usage of a subcommand lacks the name of the binary.
    command.build();
    match command.find_subcommand_mut("serve") {
        Some(serve) => serve.error(ErrorKind::ValueValidation, invalid),
        None => command.error(ErrorKind::ValueValidation, invalid),
    }
}

/// 0 for what was asked for (`--help`, `--version`), [`EXIT_USAGE`] for mistakes.
pub fn exit_code(error: &clap::Error) -> u8 {
    if error.use_stderr() { EXIT_USAGE } else { 0 }
}

/// Environment variables that look like ours and set no flag: a misspelt one would silently do
/// nothing. What Kubernetes sets for a service of our name is left out, and what our scripts read.
pub fn stray_variables(names: impl Iterator<Item = String>) -> Vec<String> {
    let command = Cli::command();
    let known: Vec<_> = command
        .get_subcommands()
        .flat_map(clap::Command::get_arguments)
        .filter_map(|arg| arg.get_env()?.to_str())
        .collect();
    names
        .filter(|name| {
            name.strip_prefix(ENV_PREFIX).is_some_and(|rest| {
                let others = ["PORT", "CACHE"].contains(&rest)
                    || ["PORT_", "SERVICE_", "TEST_"].iter().any(|start| rest.starts_with(start));
                !others && !known.contains(&name.as_str())
            })
        })
        .collect()
}

/// Messages at any time on stock RocketMQ 4.x.
///
/// Clients use this proxy as their name server. It answers routes with its own addresses, so that
/// their traffic passes through it. Sends that ask for a delay are kept on disk and go to the broker
/// when they are due; everything else passes untouched.
#[derive(Debug, Parser)]
#[command(
    name = "rocketmq-timer-proxy",
    version,
    max_term_width = 100,
    after_help = "Example: rocketmq-timer-proxy serve --namesrv '10.0.0.1:9876;10.0.0.2:9876'\n\
                  Then set the name-server address of the clients to 127.0.0.1:9877.\n\
                  `rocketmq-timer-proxy serve --help` explains every flag."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(Box<Serve>),
    /// Say what a data directory holds: messages by broker and topic, and its files.
    ///
    /// Reads and changes nothing; the proxy of the directory must not be running. Of full segments only
    /// the index is read, so this is quick; `verify` reads everything.
    Inspect(Offline),
    /// Check every record of a data directory.
    ///
    /// Reads and changes nothing; the proxy of the directory must not be running. Prints each damaged
    /// place with file, offset and reason. Exit codes: 0 nothing is damaged, 1 something is, or the
    /// directory cannot be read, 64 wrong usage.
    Verify(Offline),
    #[command(flatten)]
    Ask(Ask),
    #[command(flatten)]
    Move(Moving),
    /// Send a message through a running proxy, as a producer does.
    ///
    /// Exit codes: 0 it is held or sent, 1 it is not.
    Send(Send),
    /// Look whether the proxy could serve here: name servers and brokers, ports, open files, clocks, disk.
    ///
    /// Takes the flags of `serve`, and changes nothing. Exit codes: 0 it could, 1 it could not.
    Check(Box<Serve>),
    Audit(Audit),
    Bench(Box<Bench>),
    #[command(subcommand, hide = true)]
    BenchChild(BenchChild),
}

#[derive(Debug, Args)]
struct Offline {
    /// The --data-dir of a proxy that is not running.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

#[cfg(test)]
mod tests;
