//! Tells whoever started the process how it is: scripts by a line on stdout, systemd by its socket.

use std::io::{Write, stdout};

use anyhow::Context;
use sd_notify::{NotifyState, notify};

use super::App;

/// Holds are accepted.
pub(super) fn ready(app: &App) -> anyhow::Result<()> {
    let mut out = stdout().lock();
    writeln!(out, "ready namesrv={} admin={}", app.namesrv, app.admin)
        .and_then(|()| out.flush())
        .context("cannot write the ready line to stdout")?;
    say(NotifyState::Ready);
    Ok(())
}

/// What was accepted is being answered; then the process ends.
pub(super) fn stopping() {
    say(NotifyState::Stopping);
}

/// Without systemd nobody hears it.
fn say(state: NotifyState<'_>) {
    if let Err(err) = notify(&[state]) {
        tracing::warn!(%err, "systemd cannot be told");
    }
}
