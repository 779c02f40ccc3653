//! The child processes of `bench`: the proxy, or a copy-only relay as a baseline. Running them
//! separately isolates their CPU time and memory.
//!
//! The proxy's clock can be set ahead, so that far messages become due during the benchmark.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::app;
use crate::clock::{Alarm, Clock, EpochMs, SystemClock, millis};
use crate::config::Settings;
use crate::config::tls::Identity;
use crate::net::stream::Stream;
use crate::net::tls::ClientAcceptor;
use crate::task::spawn_boxed;

/// Runs the proxy with its clock set ahead.
pub(crate) async fn run_proxy(
    mut settings: Settings,
    clock_offset: Duration,
) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let offset_ms = millis(clock_offset);
    settings.trusts_clock |= offset_ms != 0;
    app::run(settings, Arc::new(Shifted { offset_ms, inner: SystemClock::new() })).await
}

/// Runs the copy-only relay. Terminates TLS if `identity` is given.
pub(crate) async fn run_copy_relay(
    to: SocketAddr,
    identity: Option<Identity>,
) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let listener =
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot bind a loopback port")?;
    let acceptor = identity.map(ClientAcceptor::tls_only).transpose()?;
    say!("ready {}", listener.local_addr()?);
    loop {
        let (client, _) = listener.accept().await?;
        let mut broker = TcpStream::connect(to).await?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let acceptor = acceptor.clone();
        spawn_boxed(async move {
            let mut client = match acceptor {
                Some(acceptor) => acceptor.accept(client).await?.into_stream(),
                None => Stream::Left(client),
            };
            copy_bidirectional(&mut client, &mut broker).await?;
            anyhow::Ok(())
        });
    }
}

/// A clock or its alarm, with a fixed offset added to the wall time.
struct Shifted<T> {
    offset_ms: i64,
    inner: T,
}

impl Clock for Shifted<SystemClock> {
    fn wall_ms(&self) -> EpochMs {
        self.inner.wall_ms().saturating_add(self.offset_ms)
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        Ok(Arc::new(Shifted { offset_ms: self.offset_ms, inner: self.inner.alarm()? }))
    }
}

impl Alarm for Shifted<Arc<dyn Alarm>> {
    fn wait(&self, until: Option<EpochMs>) {
        self.inner.wait(until.map(|until| until.saturating_sub(self.offset_ms)));
    }

    fn ring(&self) {
        self.inner.ring();
    }
}
