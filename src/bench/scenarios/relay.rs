//! Relay overhead for sends without a delay, compared with a direct connection and with a copy-only
//! relay, which is the lower bound for any proxy.
//!
//! Targets get the same workload. One target may be a proxy in front of another target.

use std::fs;
use std::sync::Arc;

use anyhow::Context;
use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::{alternate, transactions};
use crate::bench::environment::{BenchContext, PROXY, Subject, Testbed};
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::process::{IDLE_WINDOW, cpu_us_when_idle, start_copy_relay};
use crate::bench::report::Case;
use crate::bench::sample::Sample;

const SHAPES: [Shape; 2] = [Shape::ONE_AT_A_TIME, Shape { connections: 4, window: 16 }];

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let mut cases = measure_plaintext(bench)?;
    cases.extend(measure_tls(bench)?);
    Ok(cases)
}

fn measure_plaintext(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    let (relay_process, copy) = start_copy_relay(scratch, &bench.binary, stub, &[])?;
    let mut to_stub = vec![
        ("straight".to_owned(), Testbed::at(stub, None)),
        ("bare copy".to_owned(), Testbed::at(copy, Some(relay_process.id))),
    ];
    let mut to_targets = Vec::new();
    for (name, subject) in bench.subjects() {
        let paths = if let Subject::Target(_) = subject { &mut to_targets } else { &mut to_stub };
        paths.push((name.clone(), bench.testbed_in(&name, &subject, 0)?));
    }
    let mut cases = compare(bench, "to a stub", &to_stub, false)?;
    let builds = to_stub.iter().filter(|(_, it)| it.proxy.is_some());
    cases.push(transactions::measure(bench, builds.map(|(name, it)| (name.clone(), it.broker)))?);
    if !to_targets.is_empty() {
        cases.extend(compare(bench, "to targets", &to_targets, false)?);
    }
    Ok(cases)
}

/// TLS clients and a plaintext broker, compared with a copy-only TLS relay.
fn measure_tls(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    let dir = scratch.fresh_dir("certificate")?;
    let dir = dir.to_str().context("--data-dir is not valid UTF-8")?;
    let (cert_file, key_file) = (format!("{dir}/cert.pem"), format!("{dir}/key.pem"));
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(&cert_file, cert.pem())?;
    fs::write(&key_file, signing_key.serialize_pem())?;

    let (relay, copy) = start_copy_relay(scratch, &bench.binary, stub, &[&cert_file, &key_file])?;
    // Permissive, because the benchmark looks up the broker address in plaintext.
    let flags = ["--tls", "permissive", "--tls-cert", &cert_file, "--tls-key", &key_file];
    let proxy = bench.start_proxy(&bench.binary, "encrypted", &flags)?;
    let paths = [
        ("bare copy".to_owned(), Testbed::at(copy, Some(relay.id))),
        (PROXY.to_owned(), bench.stub_testbed(proxy, Arc::default())),
    ];
    compare(bench, "encrypted, to a stub", &paths, true)
}

fn compare(
    bench: &BenchContext,
    to: &str,
    paths: &[(String, Testbed)],
    encrypted: bool,
) -> anyhow::Result<Vec<Case>> {
    let shapes = bench.options.shapes.clone().unwrap_or_else(|| SHAPES.to_vec());
    let cases = shapes.into_iter().map(|shape| {
        // The first path's median latency in its latest slice.
        let mut direct = None;
        let case = format!("{shape} in flight, {to}");
        let mut subjects: Vec<_> = paths.iter().map(|(name, path)| (name.clone(), path)).collect();
        alternate(bench, case, bench.options.pairs(), &mut subjects, |path| {
            let sample = run_slice(bench, path, shape, encrypted)?;
            if std::ptr::eq(&paths[0].1, *path) {
                direct = sample.get("answer_p50_us");
                return Ok(sample);
            }
            let added = sample.get("answer_p50_us").zip(direct).map(|(own, first)| own - first);
            Ok(sample.measured("added_p50_us", added))
        })
    });
    cases.collect()
}

fn run_slice(
    bench: &BenchContext,
    path: &Testbed,
    shape: Shape,
    encrypted: bool,
) -> anyhow::Result<Sample> {
    let load = bench.workload(path.broker, bench.options.max_slice_messages());
    let load = Workload { topic: path.topic(), delayed: false, encrypted, ..load };
    let cpu = || path.process.and_then(|id| cpu_us_when_idle(id, IDLE_WINDOW));
    let before = cpu();
    let per_s = load.run_for(bench.options.short_slice(), shape, |_| 0)?;
    let (sent, latencies) = (load.ledger.accepted_count(), load.ledger.response_times());
    let used = cpu().zip(before).map(|(now, then)| (now - then) / sent as f64);
    Ok(Sample::default()
        .measured("sends_per_s", per_s)
        .measured("answer_p50_us", latencies.quantile_ms(0.5) * 1e3)
        .measured("cpu_us_per_send", used)
        .counted("messages", sent)
        .counted("refused", load.ledger.rejected_count()))
}
