//! Relay overhead with TLS clients and a plaintext broker, compared with a copy-only TLS relay.

use std::fs;
use std::time::Duration;

use anyhow::Context;
use rcgen::{CertifiedKey, generate_simple_self_signed};

use super::relay::{Way, compare};
use crate::bench::environment::{Bench, PROXY};
use crate::bench::process::{Proxy, copy};
use crate::bench::report::Case;

pub(super) fn measure(bench: &Bench) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    let dir = scratch.dir("certificate")?;
    let CertifiedKey { cert, key_pair } = generate_simple_self_signed(["localhost".to_owned()])?;
    let [cert, key] = [("cert.pem", cert.pem()), ("key.pem", key_pair.serialize_pem())]
        .map(|(name, pem)| fs::write(dir.join(name), pem).map(|()| dir.join(name)));
    let (cert, key) = (cert?, key?);
    let text = "--data-dir is not valid UTF-8";
    let (cert, key) = (cert.to_str().context(text)?, key.to_str().context(text)?);

    let (copying, copy) = copy(scratch, &bench.binary, stub, &[cert, key])?;
    // Permissive, because the benchmark looks up the broker address in plaintext.
    let flags = ["--tls", "permissive", "--tls-cert", cert, "--tls-key", key];
    let data = scratch.dir("encrypted")?;
    let proxy = Proxy::start(scratch, &bench.binary, &data, stub, Duration::ZERO, &flags)?;
    let ways = [
        ("bare copy".to_owned(), Way::new(copy, Some(copying.id), true)),
        (PROXY.to_owned(), Way::new(proxy.broker, Some(proxy.process.id), true)),
    ];
    compare(bench, "encrypted, to a stub", &ways)
}
