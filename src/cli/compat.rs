//! The released parsing API, which covers only the commands of the first release.

use std::ffi::OsString;
use std::path::PathBuf;

use super::commands::bench::BenchChild;
use super::commands::serve::ServeArgs;
use super::{Command, parse_command, usage_error_in};
use crate::bench::child::Role;
use crate::bench::{Options, Part, Scenario};
use crate::config::{Config, Invalid};

/// A command returned by [`parse`]. Callers match it exhaustively, so adding a variant would be a
/// breaking change.
#[derive(Debug)]
pub enum Task {
    /// Run the proxy.
    Serve(Box<Config>),
    /// Summarize a data directory.
    Inspect(PathBuf),
    /// Check every record of a data directory.
    Verify(PathBuf),
    /// Benchmark the proxy on this machine.
    Bench(Box<Options>),
    /// Run as a child process of `bench`.
    BenchChild(Role),
}

/// Parses the arguments and the environment for programs that run the command themselves instead of
/// calling [`super::main`]. Rejects commands and flags that a [`Task`] cannot represent. `--help` and
/// `--version` also return `Err`; see [`super::exit_code`].
pub fn parse<I>(args: I) -> Result<Task, clap::Error>
where
    I: IntoIterator<Item = OsString>,
{
    let (command, invocation) = parse_command(args)?;
    let to_error = |invalid| usage_error_in("serve", invalid);
    let unsupported = || to_error(Invalid("this program does not support that command".to_owned()));
    let to_config = |serve: ServeArgs| -> Result<_, clap::Error> {
        Config::try_from(invocation.settings(serve)?).map(Box::new).map_err(to_error)
    };
    match command {
        Command::Serve(serve) => to_config(*serve).map(Task::Serve),
        Command::Inspect(args) => Ok(Task::Inspect(args.dir)),
        Command::Verify(args) => Ok(Task::Verify(args.dir)),
        Command::Bench(args) => {
            let (options, all) = args.into_plan();
            // By default, such a program runs the released scenarios without the mix.
            let is_supported = all.len() == options.parts.len() || is_default(&all);
            if is_supported { Ok(Task::Bench(Box::new(options))) } else { Err(unsupported()) }
        }
        Command::BenchChild(BenchChild::Proxy { serve, clock_ahead }) => {
            Ok(Task::BenchChild(Role::Proxy(to_config(*serve)?, clock_ahead)))
        }
        Command::BenchChild(BenchChild::Copy { to, .. }) => Ok(Task::BenchChild(Role::Copy(to))),
        _ => Err(unsupported()),
    }
}

fn is_default(scenarios: &[Scenario]) -> bool {
    let released = Part::ALL.map(|(_, _, part)| Scenario::Part(part));
    matches!(scenarios, [Scenario::Orders(Some(_)), rest @ ..] if rest == released)
}
