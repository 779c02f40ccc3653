//! The log on stderr. A proxy never waits for its reader: lines are queued, and dropped when the
//! queue is full. A command writes directly, so that its output is complete and in order.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write, stderr};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;

use rustix::fs::{FileType, fstat};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

use self::queue::LineQueue;
use crate::config::LogFormat;
use crate::metrics::DROPPED_LOG_LINES;

/// The target of panics and of the error that ends the process, which `RUST_LOG` does not filter.
const FATAL: &str = "fatal";

static QUEUE: OnceLock<LineQueue> = OnceLock::new();
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Writes to the queue, if there is one. Each write must have whole lines.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some(queue) => queue.push(lines),
            None => stderr().write_all(lines)?,
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Installs the global logger of a command.
pub(crate) fn init(filter: EnvFilter, format: LogFormat) {
    FORMAT.get_or_init(|| format);
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| LogWriter)
        .with_ansi(format == LogFormat::Text && stderr().is_terminal())
        // Internal errors are reported with `eprintln!`, which panics if stderr is closed.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => builder.init(),
        LogFormat::Json => builder.json().init(),
    }
}

/// Installs the global logger of a proxy, which also reports panics.
pub(crate) fn init_for_proxy(filter: EnvFilter, format: LogFormat) -> Result<(), ParseError> {
    // A file does not wait for a reader. Without a queue, it has every line even after SIGKILL.
    let is_file = fstat(stderr())
        .is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile);
    if !is_file {
        QUEUE.get_or_init(|| LineQueue::start(stderr(), DROPPED_LOG_LINES.clone()));
    }
    init(filter.add_directive(format!("{FATAL}=error").parse()?), format);
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// The process may be aborted next, so this waits for the line.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let is_captured = backtrace.status() == BacktraceStatus::Captured;
    let backtrace = is_captured.then(|| backtrace.to_string());
    flush();
    tracing::error!(target: FATAL, thread = thread.name(), backtrace, "{panic}");
    flush();
}

/// Reports the error that ends the process.
pub(crate) fn report_failure(message: &str) {
    // Make room in the queue.
    flush();
    match FORMAT.get() {
        Some(LogFormat::Json) => tracing::error!(target: FATAL, "{message}"),
        // If stderr is closed, the error cannot be reported anywhere.
        _ => drop(LogWriter.write_all(format!("error: {message}\n").as_bytes())),
    }
}

/// Waits briefly until the queued lines are written. Call it before the process ends.
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}
