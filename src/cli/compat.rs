//! The released parsing API, which covers only the commands of the first release.

use std::ffi::OsString;
use std::path::PathBuf;

use super::{Action, parse_action, usage_error_in};
use crate::bench::child::Role;
use crate::bench::{Options, Part, Scenario};
use crate::config::{Config, Invalid, Settings};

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
    let to_config = |settings: Box<Settings>| Config::try_from(*settings).map(Box::new);
    let task = match parse_action(args)?.0 {
        Action::Serve(settings) => to_config(settings).map(Task::Serve),
        Action::Inspect(dir) => Ok(Task::Inspect(dir)),
        Action::Verify(dir) => Ok(Task::Verify(dir)),
        Action::Bench(options, all) if all.len() == options.parts.len() => Ok(Task::Bench(options)),
        // By default, such a program runs the released scenarios without the mix.
        Action::Bench(options, all) if is_default(&all) => Ok(Task::Bench(options)),
        Action::Bench(..)
        | Action::Admin(..)
        | Action::Transfer(..)
        | Action::Send(_)
        | Action::Check(_)
        | Action::Audit(_)
        | Action::Completions(_)
        | Action::Man => Err(Invalid("this program does not support that command".to_owned())),
        Action::BenchProxy(settings, ahead) => {
            to_config(settings).map(|config| Task::BenchChild(Role::Proxy(config, ahead)))
        }
        Action::BenchCopy(to, _) => Ok(Task::BenchChild(Role::Copy(to))),
    };
    task.map_err(|invalid| usage_error_in("serve", invalid))
}

fn is_default(scenarios: &[Scenario]) -> bool {
    let released = Part::ALL.map(|(_, _, part)| Scenario::Part(part));
    matches!(scenarios, [Scenario::Orders(Some(_)), rest @ ..] if rest == released)
}
