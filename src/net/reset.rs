//! Closes client connections with a TCP reset, after the client has acknowledged all data.
//!
//! Java clients up to 5.1.2 fail their pending requests only on a reset; after a normal close they
//! wait for their timeout. A reset discards unacknowledged data, while acknowledged data stays
//! readable. Wrap a connection in [`ClientStream`] right after accepting it, so that every exit
//! path resets it.

mod unacked_bytes;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::unacked_bytes::unacknowledged;
use crate::net::stream::Wire;
use crate::net::tls::{Doorman, Unwelcome};
use crate::util::backoff::Backoff;

/// How long to wait for the client to acknowledge the last data.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(1);
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));
/// Time for the client to read its responses and finish writing. A Java client that sees the reset
/// during a write does not fail its other pending requests.
const SETTLED_AFTER: Duration = Duration::from_millis(50);

/// A client connection that is reset on drop. After writing to it, use [`Self::close`] instead.
#[derive(Debug)]
pub(crate) struct Client(Wire);

impl Client {
    pub(crate) fn new(wire: impl Into<Wire>) -> Self {
        let wire = wire.into();
        if let Err(err) = wire.socket().set_zero_linger() {
            tracing::debug!(%err, "SO_LINGER");
        }
        Self(wire)
    }

    /// Performs the TLS handshake if the client starts one.
    pub(crate) async fn welcomed(self, doorman: &Doorman) -> Result<Self, Unwelcome> {
        match self.0 {
            Wire::Plain(socket) => doorman.welcome(socket).await.map(Self::new),
            Wire::Tls(_) => Ok(self),
        }
    }

    /// Waits up to [`ACK_TIMEOUT`] for all data to be acknowledged, then resets the connection.
    pub(crate) async fn end(self) {
        let acknowledged = async {
            let mut pauses = PAUSES;
            // If the count is unavailable, wait for the full timeout.
            while unacknowledged(self.0.socket()).unwrap_or(1) > 0 {
                sleep(pauses.next()).await;
            }
        };
        if timeout(ACKNOWLEDGED_WITHIN, acknowledged).await.is_err() {
            tracing::debug!("client did not acknowledge its last responses before the reset");
        }
        sleep(SETTLED_AFTER).await;
    }
}

impl Deref for Client {
    type Target = Wire;
    fn deref(&self) -> &Wire {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Wire {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::Ipv4Addr;

    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::Instant;

    use super::*;

    async fn pair() -> (TcpStream, Client) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let theirs = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (ours, _) = listener.accept().await.unwrap();
        (theirs, Client::new(ours))
    }

    #[tokio::test]
    async fn a_dropped_connection_is_reset() {
        let (mut theirs, ours) = pair().await;
        drop(ours);
        let err = theirs.read(&mut [0]).await.unwrap_err();
        assert_eq!(err.kind(), ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn all_that_was_written_arrives_before_the_reset() {
        let (mut theirs, mut ours) = pair().await;
        // Larger than the socket buffers.
        let written = vec![7; 16 << 20];
        let (sent, received) = tokio::join!(
            async {
                ours.write_all(&written).await.unwrap();
                ours.end().await;
            },
            async {
                let mut received = Vec::new();
                let err = theirs.read_to_end(&mut received).await.unwrap_err();
                assert_eq!(err.kind(), ErrorKind::ConnectionReset);
                received
            }
        );
        let () = sent;
        assert_eq!(received.len(), written.len());
    }

    #[tokio::test]
    async fn a_client_that_takes_nothing_is_waited_for_a_second() {
        let (mut theirs, ours) = pair().await;
        while ours.socket().try_write(&[7; 65_536]).is_ok() {}
        let begun = Instant::now();
        ours.end().await;
        let took = begun.elapsed();
        assert!(took >= ACKNOWLEDGED_WITHIN && took < 3 * ACKNOWLEDGED_WITHIN, "{took:?}");
        let err = theirs.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(err.kind(), ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn a_client_that_is_gone_is_not_waited_for() {
        let (theirs, ours) = pair().await;
        while ours.socket().try_write(&[7; 65_536]).is_ok() {}
        theirs.set_zero_linger().unwrap();
        drop(theirs);
        let begun = Instant::now();
        ours.end().await;
        assert!(begun.elapsed() < ACKNOWLEDGED_WITHIN);
    }
}
