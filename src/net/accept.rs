//! Accepts connections, retrying after errors. Used by all listeners.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::util::backoff::Backoff;

const ACCEPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Returns the next connection. Errors that the client did not cause, such as running out of file
/// descriptors or memory, are passed to `on_error` and retried with backoff.
pub(crate) async fn accept(
    listener: &TcpListener,
    on_error: impl Fn(io::Error),
) -> (TcpStream, SocketAddr) {
    let mut backoff = ACCEPT_BACKOFF;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(err) if is_client_error(&err) => tracing::debug!(%err, "client left before accept"),
            Err(err) => {
                on_error(err);
                sleep(backoff.next()).await;
            }
        }
    }
}

fn is_client_error(err: &io::Error) -> bool {
    matches!(err.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}
