//! The entry point: parses the command line, starts logging and the runtime, runs the command and
//! returns its exit code.

use std::io::{IsTerminal, stderr};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

use super::sources::Sources;
use super::text::{Text, escaped};
use super::{Action, EXIT_USAGE, VERSION, command, exit_code, parse_action, stray_environment};
use crate::bench::child;
use crate::cli::commands::{admin, audit, check, generate, inspect, send, transfer};
use crate::clock::SystemClock;
use crate::config::Settings;
use crate::{app, bench};

/// Runs the program with the process's arguments and environment. Installs the global logger.
pub fn main() -> ExitCode {
    let (action, sources) = match parse_action(std::env::args_os()) {
        Ok(parsed) => parsed,
        Err(error) => {
            // If the terminal is closed, the error cannot be reported anywhere.
            drop(error.print());
            return ExitCode::from(exit_code(&error));
        }
    };
    Text::use_local_time(sources.uses_local_time());
    if let Err(error) = init_logging(&action, &sources) {
        note!("error: {error:#}");
        return ExitCode::from(EXIT_USAGE);
    }
    let result = match action {
        Action::Serve(settings) => run(async {
            let signals = app::Signals::listen()?;
            log_effective_config(&settings, &sources);
            app::run_until(signals, *settings, Arc::new(SystemClock::new())).await
        }),
        Action::Inspect(dir) => inspect::inspect(&dir),
        Action::Verify(dir) => inspect::verify(&dir),
        Action::Admin(proxy, command) => run_to_code(admin::run(&proxy, &command)),
        Action::Transfer(proxy, request) => run_to_code(transfer::run(&proxy, request)),
        Action::Send(send_options) => run_to_code(send::send(&send_options)),
        Action::Audit(audit_options) => run_to_code(audit::audit(&audit_options)),
        Action::Check(settings) => check::become_service_user(&sources)
            .and_then(|()| run_to_code(check::check(&settings, &sources))),
        Action::Bench(options, scenarios) => bench::run_all(*options, scenarios),
        Action::Completions(shell) => generate::completions(command(), shell),
        Action::Man => generate::man(command()),
        Action::BenchProxy(settings, ahead) => run(child::run_proxy(*settings, ahead)),
        Action::BenchCopy(to, identity) => run(child::run_copy_relay(to, identity)),
    };
    result.unwrap_or_else(|error| {
        format!("error: {error:#}").lines().for_each(|line| note!("{}", escaped(line)));
        ExitCode::FAILURE
    })
}

/// Runs a future on a multi-threaded runtime.
fn run(future: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<ExitCode> {
    run_to_code(async { future.await.map(|()| ExitCode::SUCCESS) })
}

fn run_to_code(future: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    // At least two workers, so that one slow task cannot stall relaying.
    let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_name("relay")
        .enable_all()
        .build()
        .context("cannot start the runtime")?
        .block_on(future)
}

fn init_logging(action: &Action, sources: &Sources) -> anyhow::Result<()> {
    let level = match action {
        // These commands print their own results, which logs would only repeat.
        Action::Check(_) => LevelFilter::OFF,
        Action::Bench(..) | Action::Send(_) => LevelFilter::ERROR,
        _ => LevelFilter::INFO,
    };
    let builder = EnvFilter::builder().with_default_directive(level.into());
    let mut filter = builder.from_env().context("invalid environment variable RUST_LOG")?;
    if let Some(directives) = sources.file_value("RUST_LOG")
        && matches!(action, Action::Serve(_) | Action::Check(_))
    {
        let of_file = builder.parse(directives).context("invalid RUST_LOG in the settings file")?;
        if matches!(action, Action::Serve(_)) && std::env::var_os("RUST_LOG").is_none() {
            filter = of_file;
        }
    }
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        // Internal errors are reported with `eprintln!`, which panics if stderr is closed.
        .log_internal_errors(false)
        .init();
    Ok(())
}

fn log_effective_config(settings: &Settings, sources: &Sources) {
    let flags: Vec<_> =
        settings.flags().into_iter().map(|(flag, value)| format!("--{flag}={value:?}")).collect();
    tracing::info!(version = VERSION, flags = %flags.join(" "), "effective configuration");
    for warning in sources.systemd_problems().into_iter().chain(sources.file_warnings()) {
        tracing::warn!("{warning}");
    }
    for name in stray_environment() {
        tracing::warn!(name, "ignoring an environment variable that matches no flag");
    }
}
