//! Cancels over several HTTP connections, from one thread.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use hyper::{Method, StatusCode};

use crate::api::client::{AdminClient, ConnectionPool, Request};
use crate::api::path;
use crate::bench::admin_client::MAX_RETRIES;
use crate::clock::{Clock, SystemClock};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Cancels the one pending message at each path. Returns the latencies in nanoseconds.
pub(super) fn cancel_all(
    admin: SocketAddr,
    paths: impl Iterator<Item = String>,
    in_flight: usize,
) -> anyhow::Result<Vec<i64>> {
    let client = AdminClient::new(admin, "", None);
    let pool = ConnectionPool::default();
    let paths = RefCell::new(paths);
    let next_path = || paths.borrow_mut().next();
    let sender = async || {
        let (clock, mut latencies) = (SystemClock::new(), Vec::new());
        while let Some(path) = next_path() {
            let (request, start) = (Request::new(Method::DELETE, &path), clock.monotonic());
            cancel(&pool, &client, &request).await.map_err(|err| err.context(path))?;
            latencies.push((clock.monotonic() - start).as_nanos() as i64);
        }
        anyhow::Ok(latencies)
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(try_join_all((0..in_flight).map(|_| sender())))?.concat())
}

/// Repeats an undecided request, as a user must.
async fn cancel(
    pool: &ConnectionPool,
    client: &AdminClient,
    request: &Request,
) -> anyhow::Result<()> {
    for _ in 0..MAX_RETRIES {
        let response = pool.send(client, request, TIMEOUT).await?.0;
        let body = std::str::from_utf8(response.body())?;
        if response.status() != StatusCode::SERVICE_UNAVAILABLE && !body.contains(INCOMPLETE) {
            // The first release, which `--against` may name, has no field `complete`.
            return check_outcome(body);
        }
    }
    bail!("the outcome is still undecided after {MAX_RETRIES} requests")
}

const INCOMPLETE: &str = "\"complete\":false";

pub(super) fn cancel_path(topic: &str, key: &str) -> String {
    format!("{}?topic={topic}&key={key}", path::TIMERS)
}

/// Fails unless the response reports exactly one message, which will never be delivered.
pub(super) fn check_cancelled(response: &str) -> anyhow::Result<()> {
    ensure!(response.contains("\"complete\":true"), "the cancel is incomplete: {response:.500}");
    check_outcome(response)
}

fn check_outcome(response: &str) -> anyhow::Result<()> {
    ensure!(
        response.matches("\"outcome\":").count() == 1 && response.contains("\"outcome\":\"never\""),
        "expected one cancelled message, but got {response:.500}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_one_complete_cancel() {
        let check = |outcomes: &[&str], complete: bool| {
            let messages: Vec<_> =
                outcomes.iter().map(|it| serde_json::json!({"outcome": it})).collect();
            let response = serde_json::json!({"messages": messages, "complete": complete});
            check_cancelled(&response.to_string()).is_ok()
        };
        assert!(check(&["never"], true));
        assert!(!check(&["never"], false));
        assert!(!check(&["maybe"], true));
        assert!(!check(&["never", "delivered"], true));
        assert!(!check(&[], true));
    }
}
