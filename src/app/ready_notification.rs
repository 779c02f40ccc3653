//! Reports the process state: to scripts with a line on stdout, to systemd with `sd_notify`.

use std::io::{Write, stdout};

use anyhow::Context;
use sd_notify::{NotifyState, notify};

use super::App;

/// Reports that the proxy accepts delayed messages.
pub(super) fn ready(app: &App) -> anyhow::Result<()> {
    let mut out = stdout().lock();
    writeln!(out, "ready namesrv={} admin={}", app.namesrv, app.admin)
        .and_then(|()| out.flush())
        .context("cannot write the ready line to stdout")?;
    notify_systemd(NotifyState::Ready);
    Ok(())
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
