//! Accepts connections, retrying after errors. Used by all listeners.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::fence::FenceToken;
use crate::util::backoff::Backoff;
use std::os::fd::AsFd;

/// The default of `net.core.somaxconn`.
const MAX_LISTEN_QUEUE: usize = 4_096;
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

/// Like [`accept`], but closes the connections that are waiting when the fence is raised.
pub(crate) async fn accept_unfenced(
    listener: &TcpListener,
    token: &mut FenceToken,
    on_error: impl Fn(io::Error),
) -> (TcpStream, SocketAddr) {
    loop {
        if let Some(accepted) = token.guard(accept(listener, &on_error)).await {
            return accepted;
        }
        token.renew();
        if let Err(err) = close_waiting(listener) {
            on_error(err);
        }
    }
}

/// Bypasses the runtime, which may not have noticed the connections yet.
fn close_waiting(listener: &TcpListener) -> io::Result<()> {
    let listener = std::net::TcpListener::from(listener.as_fd().try_clone_to_owned()?);
    listener.incoming().take(MAX_LISTEN_QUEUE).map_while(Result::ok).for_each(drop);
    Ok(())
}

fn is_client_error(err: &io::Error) -> bool {
    matches!(err.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}
