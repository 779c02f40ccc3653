//! Reports the process state: to scripts with a line on stdout, to systemd with `sd_notify`.

use std::io::{Write, stdout};

use anyhow::Context;
use sd_notify::{NotifyState, notify};
use tokio::sync::oneshot;

use super::App;

/// Reports that the proxy accepts delayed messages. The future ends when the line is written.
pub(super) fn ready(app: &App) -> impl Future<Output = anyhow::Result<()>> + use<> {
    let line = format!("ready namesrv={} admin={}\n", app.namesrv, app.admin);
    let (sender, written) = oneshot::channel();
    // stdout may be a full pipe, and the runtime would wait for a blocking task at the exit.
    let thread = std::thread::Builder::new().name("ready-line".into()).spawn(move || {
        let mut out = stdout().lock();
        drop(sender.send(out.write_all(line.as_bytes()).and_then(|()| out.flush())));
    });
    notify_systemd(NotifyState::Ready);
    async move {
        thread.context("cannot start a thread for the ready line")?;
        written.await?.context("cannot write the ready line to stdout")
    }
}

/// Reports that a graceful shutdown has begun.
pub(super) fn stopping() {
    notify_systemd(NotifyState::Stopping);
}

/// Does nothing if the process was not started by systemd.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(err) = notify(&[state]) {
        tracing::warn!(%err, "cannot notify systemd");
    }
}
