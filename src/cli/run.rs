//! The entry point: parses the command line, starts logging and the runtime, runs the command and
//! returns its exit code.

use std::process::{ExitCode, Termination};
use std::sync::Arc;

use anyhow::Context;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

use super::sources::Sources;
use super::text::{Text, escaped};
use super::{Command, EXIT_USAGE, VERSION, command, exit_code, parse_command, stray_environment};
use crate::bench::child;
use crate::cli::commands::bench::BenchChild;
use crate::cli::commands::{admin, audit, check, generate, inspect, send, transfer};
use crate::clock::SystemClock;
use crate::config::tls::Identity;
use crate::config::{LogFormat, Settings};
use crate::journal::ChoiceRequired;
use crate::util::permissions;
use crate::{app, bench, logging};

/// Runs the program with the process's arguments and environment. Installs the global logger.
pub fn main() -> ExitCode {
    permissions::create_only_private_files();
    let code = parse_and_run().unwrap_or_else(|error| {
        if let Some(usage) = error.downcast_ref::<clap::Error>() {
            // If the terminal is closed, the error cannot be reported anywhere.
            drop(usage.print());
            return ExitCode::from(exit_code(usage));
        }
        let lines = Vec::from_iter(format!("{error:#}").lines().map(escaped));
        logging::report_failure(&lines.join("\n"));
        // A supervisor must not start it again: it would take the journal when its owner restarts.
        if error.is::<ChoiceRequired>() { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
    });
    logging::flush();
    code
}

fn parse_and_run() -> anyhow::Result<ExitCode> {
    let (action, invocation) = parse_command(std::env::args_os())?;
    let sources = &invocation.sources;
    Text::use_local_time(sources.uses_local_time());
    if let Err(error) = init_logging(&action, sources) {
        note!("error: {error:#}");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    match action {
        Command::Serve(args) => run(async {
            let settings = invocation.complete_settings(*args)?;
            let signals = app::Signals::listen()?;
            log_effective_config(&settings, sources);
            permissions::check_secret_files(&settings)?;
            app::run_until(signals, settings, Arc::new(SystemClock::new())).await
        }),
        Command::Inspect(args) => inspect::inspect(&args.dir),
        Command::Verify(args) => inspect::verify(&args.dir),
        Command::Admin(args) => run(admin::run(&invocation.admin_options()?, &args.into_command())),
        Command::Transfer(args) => run(transfer::run(&invocation.admin_options()?, args)),
        Command::Send(args) => run(send::send(&args)),
        Command::Audit(args) => run(audit::audit(&args)),
        Command::Check(args) => {
            let settings = invocation.complete_settings(*args)?;
            check::become_service_user(sources)?;
            run(check::check(&settings, sources))
        }
        Command::Bench(args) => bench::run(args.into_options()),
        Command::Completions { shell } => generate::completions(command(), shell),
        Command::Man => generate::man(command()),
        Command::BenchChild(BenchChild::Proxy { serve, clock_ahead }) => {
            run(child::run_proxy(invocation.complete_settings(*serve)?, clock_ahead))
        }
        Command::BenchChild(BenchChild::Copy { to, identity }) => {
            let files = <[_; 2]>::try_from(identity).ok();
            run(child::run_copy_relay(to, files.map(|[cert, key]| Identity { cert, key })))
        }
    }
}

/// Runs a future on a multi-threaded runtime.
fn run(future: impl Future<Output = anyhow::Result<impl Termination>>) -> anyhow::Result<ExitCode> {
    // At least two workers, so that one slow task cannot stall relaying.
    let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_name("relay")
        .enable_all()
        .build()
        .context("cannot start the runtime")?
        .block_on(future)
        .map(Termination::report)
}

fn init_logging(action: &Command, sources: &Sources) -> anyhow::Result<()> {
    let level = match action {
        // These commands print their own results, which logs would only repeat.
        Command::Check(_) => LevelFilter::OFF,
        Command::Bench(..) | Command::Send(_) => LevelFilter::ERROR,
        _ => LevelFilter::INFO,
    };
    let builder = EnvFilter::builder().with_default_directive(level.into());
    let mut filter = builder.from_env().context("invalid environment variable RUST_LOG")?;
    if let Some(directives) = sources.file_value("RUST_LOG")
        && matches!(action, Command::Serve(_) | Command::Check(_))
    {
        let of_file = builder.parse(directives).context("invalid RUST_LOG in the settings file")?;
        if matches!(action, Command::Serve(_)) && std::env::var_os("RUST_LOG").is_none() {
            filter = of_file;
        }
    }
    match action {
        Command::Serve(args) => logging::init_for_proxy(filter, args.log_format)?,
        _ => logging::init(filter, LogFormat::Text),
    }
    Ok(())
}

fn log_effective_config(settings: &Settings, sources: &Sources) {
    let flags: Vec<_> =
        settings.flags().into_iter().map(|(flag, value)| format!("--{flag}={value:?}")).collect();
    tracing::info!(version = VERSION, flags = %flags.join(" "), "effective configuration");
    for warning in sources.systemd_problems().into_iter().chain(sources.file_warnings()) {
        tracing::warn!("{warning}");
    }
    if let Some(warning) = settings.journal.name_warning() {
        tracing::warn!("{warning}");
    }
    for name in stray_environment() {
        tracing::warn!(name, "ignoring an environment variable that matches no flag");
    }
}
