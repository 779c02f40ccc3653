//! `bench`: what the proxy does on this machine, and what others do beside it.
//!
//! ```text
//! load ──► the proxy, a child process ──► stub: a name server and a broker that only count
//!     └──► somebody's cluster (--target) ──► read afterwards, with the broker's own store times
//!              both write down in the ledger what happened to each message
//! ```
//!
//! One file for each [`Part`] in `parts`; [`report`] makes tables of what they find. Where two are compared,
//! they take turns, and ratios are taken run by run. The proxy runs as a process of its own ([`child`]), so
//! that its CPU time and memory can be told from the generator's, and so that it can be killed.

mod blocking_client;
pub mod child;
mod cleanup;
mod cluster;
mod environment;
mod ledger;
mod load_generator;
mod machine;
mod options;
mod process;
mod report;
mod scenarios;
mod stub_broker;
mod stub_transactions;
mod thresholds;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::Context;
use serde_json::{Map, Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

pub use options::{Options, Part, Shape, Target};

use cleanup::Scratch;
use environment::{Bench, PROXY};
use report::Case;
use stub_broker::Stub;

/// Measures and prints. Exit code 1 if the proxy delivered a message early or not at all.
pub fn run(options: Options) -> anyhow::Result<ExitCode> {
    let scratch = Arc::new(Scratch::new(&options.data_dir, options.room())?);
    let (done, outcome) = oneshot::channel();
    let own = Arc::clone(&scratch);
    // A thread of its own, so that an interrupt finds somebody who listens.
    thread::spawn(move || done.send(measure(options, own)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime
        .block_on(async {
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut hangup = signal(SignalKind::hangup())?;
            tokio::select! {
                outcome = outcome => outcome.context("the measuring thread panicked")?,
                _ = terminate.recv() => anyhow::bail!("stopped"),
                _ = interrupt.recv() => anyhow::bail!("interrupted"),
                _ = hangup.recv() => anyhow::bail!("its terminal is gone"),
            }
        })
        .inspect_err(|_| scratch.clear())
}

fn measure(options: Options, scratch: Arc<Scratch>) -> anyhow::Result<ExitCode> {
    let machine = machine::describe(&options.data_dir);
    let mut notes = notes(&options, &scratch);
    notes.extend(machine::busy(&machine));
    notes.iter().for_each(|note| note!("note: {note}"));
    let bench = Bench {
        options,
        scratch,
        stub: Stub::start()?,
        binary: std::env::current_exe()?,
        topics: parking_lot::Mutex::default(),
    };
    let outcome = run_parts(&bench, &machine, &notes);
    bench.delete_topics();
    outcome
}

/// Runs all parts, prints what they find, and answers with the exit code.
fn run_parts(bench: &Bench, machine: &Value, notes: &[String]) -> anyhow::Result<ExitCode> {
    let json = bench.options.json;
    // Scripts take stdout; whoever watches them still sees the tables.
    let show = |text: &str| match json {
        // They may have stopped to.
        true => io::stderr().write_all(text.as_bytes()).or(Ok(())),
        false => io::stdout().write_all(text.as_bytes()),
    };
    show(&format!("{}\n", machine::line(machine)))?;
    let (mut parts, mut wrong) = (Map::new(), 0);
    for part in &bench.options.parts {
        let cases = scenarios::measure(*part, bench)?;
        wrong += cases.iter().map(broken_promises).sum::<u64>();
        show(&format!("\n{}: {}\n", part.name(), part.about()))?;
        cases.iter().try_for_each(|case| show(&format!("\n{}", case.table())))?;
        parts.insert(part.name().to_owned(), cases.iter().flat_map(Case::json).collect());
    }
    let bars = thresholds::judged(&parts);
    show(&format!(
        "\nwhat is promised on two cores, and what was seen\n\n{}",
        thresholds::table(&bars)
    ))?;
    if json {
        let version = env!("CARGO_PKG_VERSION");
        let runs = bench.options.runs;
        let report = json!({
            "version": version, "machine": machine, "notes": notes, "runs": runs, "parts": parts, "bars": bars
        });
        writeln!(io::stdout(), "{report:#}")?;
    }
    if wrong > 0 {
        note!("error: messages that the proxy delivered early or not at all: {wrong}");
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Messages of the proxy that came early or never.
fn broken_promises(case: &Case) -> u64 {
    case.count(PROXY, "early") + case.count(PROXY, "missing")
}

/// What a reader of the figures must know.
fn notes(options: &Options, scratch: &Scratch) -> Vec<String> {
    let mut notes = Vec::new();
    if scratch.in_memory {
        notes.push(format!(
            "--data-dir {} is a file system in memory: a sync costs nothing there, so that the figures \
             say nothing about a disk",
            options.data_dir.display()
        ));
    }
    if cfg!(debug_assertions) {
        notes.push("this is a debug build, many times slower than a release build".to_owned());
    }
    notes
}
