//! Relay overhead with TLS clients and a plaintext broker, compared with a copy-only TLS relay.

use std::fs;

use anyhow::Context;
use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::relay::{RelayPath, compare};
use crate::bench::environment::{BenchContext, PROXY};
use crate::bench::process::start_copy_relay;
use crate::bench::report::Case;

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    let dir = scratch.fresh_dir("certificate")?;
    let CertifiedKey { cert, key_pair } = generate_simple_self_signed(["localhost".to_owned()])?;
    let [cert, key] = [("cert.pem", cert.pem()), ("key.pem", key_pair.serialize_pem())]
        .map(|(name, pem)| fs::write(dir.join(name), pem).map(|()| dir.join(name)));
    let (cert, key) = (cert?, key?);
    let not_utf8 = "--data-dir is not valid UTF-8";
    let (cert, key) = (cert.to_str().context(not_utf8)?, key.to_str().context(not_utf8)?);

    let (relay_process, copy) = start_copy_relay(scratch, &bench.binary, stub, &[cert, key])?;
    // Permissive, because the benchmark looks up the broker address in plaintext.
    let flags = ["--tls", "permissive", "--tls-cert", cert, "--tls-key", key];
    let proxy = bench.start_proxy(&bench.binary, "encrypted", &flags)?;
    let paths = [
        ("bare copy".to_owned(), RelayPath::new(copy, Some(relay_process.id), true)),
        (PROXY.to_owned(), RelayPath::new(proxy.broker, Some(proxy.process.id), true)),
    ];
    compare(bench, "encrypted, to a stub", &paths)
}
