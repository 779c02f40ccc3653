//! The two requests to the proxy that surround the sends of a page.

use anyhow::{Context, anyhow, bail};
use hyper::Method;
use tokio::time::{Instant, sleep};

use crate::api::client::Request;
use crate::api::path;
use crate::api::transfer::{ExportedMessage, MigrationReport, MigrationRequest, MigrationReserved};
use crate::app::Signals;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::transfer::{DOUBT_TIMEOUT, RETRY_INTERVAL};
use crate::cli::text::escaped;

pub(super) const REMEDY: &str = "The proxy takes messages in doubt back within 12 minutes, or at \
    once with `handoff --owner source`; those that a broker has then arrive twice";

/// Without messages, it only checks the token and the proxy's state.
pub(super) async fn reserve(
    proxy: &AdminOptions,
    namesrv: &str,
    messages: Vec<ExportedMessage>,
) -> anyhow::Result<MigrationReserved> {
    // One name server identifies the cluster.
    let to = namesrv.split(';').next().unwrap_or(namesrv).to_owned();
    let body = MigrationRequest { to, messages };
    let request = Request::new(Method::POST, path::RESERVE_MIGRATION).json(&body);
    let response = proxy.send(request).await;
    let response = response.context("the page was not sent; `handoff` shows if it is in doubt")?;
    match response.json() {
        Ok(reserved) => Ok(reserved),
        Err(problem) => bail!("{}", escaped(&problem.detail)),
    }
}

/// Repeats the report while the proxy restarts or cannot record it, until a signal arrives.
pub(super) async fn complete(
    proxy: &AdminOptions,
    report: &MigrationReport,
    signals: &mut Signals,
) -> anyhow::Result<()> {
    let request = Request::new(Method::POST, path::COMPLETE_MIGRATION).json(report);
    let deadline = Instant::now() + DOUBT_TIMEOUT;
    let mut shown = String::new();
    while Instant::now() < deadline {
        let err = match proxy.send(request.clone()).await {
            Ok(response) => match response.bytes() {
                Ok(_) => return Ok(()),
                Err(problem) if problem.status().is_server_error() => anyhow!(problem),
                Err(problem) => bail!("the report was refused: {}", escaped(&problem.detail)),
            },
            Err(err) => err,
        };
        let cause = escaped(&format!("{err:#}"));
        if cause != shown {
            note!("waiting to report the messages that were sent: {cause}");
            shown = cause;
        }
        tokio::select! {
            () = sleep(RETRY_INTERVAL) => {}
            _ = signals.stop_requested() => break,
        }
    }
    bail!(
        "the proxy has not recorded the last page, of which the brokers have confirmed {} and \
         lack {}. {REMEDY}",
        report.moved.len(),
        report.kept.len()
    )
}
