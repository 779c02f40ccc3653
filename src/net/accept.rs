//! The next client of a port, whatever the system says of others. Called by the listeners of brokers' ports and
//! of the name server's.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::util::backoff::Backoff;

/// Between failures.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Returns the next connection. `failed` hears of what is not a client's own doing: out of file descriptors or
/// memory, where only time helps, and a tight loop does not.
pub(crate) async fn accept(
    listener: &TcpListener,
    failed: impl Fn(io::Error),
) -> (TcpStream, SocketAddr) {
    let mut pauses = PAUSES;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(err) if is_the_clients(&err) => tracing::debug!(%err, "gone before accept"),
            Err(err) => {
                failed(err);
                sleep(pauses.next()).await;
            }
        }
    }
}

fn is_the_clients(err: &io::Error) -> bool {
    matches!(err.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}
