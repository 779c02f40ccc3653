//! How connections to clients end: with a reset, once the client has all that was written to it.
//!
//! Java clients up to 5.1.2 fail what they wait for at a reset alone; after an orderly close they
//! wait for their timeout. A reset throws away what the client has not acknowledged, and what it has
//! acknowledged stays readable. Whoever accepts clients wraps their connections in [`Client`] at once,
//! so that no way out forgets either.

mod unacked_bytes;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::unacked_bytes::unacknowledged;
use crate::net::stream::Wire;
use crate::net::tls::{Doorman, Unwelcome};
use crate::util::backoff::Backoff;

/// For a client to acknowledge what it was sent last.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(1);
/// Between looks at what it has acknowledged.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));
/// For the client to read what it has acknowledged, and to wait for the rest. Java clients that find a
/// connection reset while they write do not fail what else they wait for on it.
const SETTLED_AFTER: Duration = Duration::from_millis(50);

/// A connection to a client. Dropped, it is reset at once: right where nothing was written.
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

    /// As what it wants to be.
    pub(crate) async fn welcomed(self, doorman: &Doorman) -> Result<Self, Unwelcome> {
        match self.0 {
            Wire::Plain(socket) => doorman.welcome(socket).await.map(Self::new),
            Wire::Tls(_) => Ok(self),
        }
    }

    /// Resets the connection when the client has acknowledged all that was written, after a second at
    /// most.
    pub(crate) async fn end(self) {
        let acknowledged = async {
            let mut pauses = PAUSES;
            // Where the system does not tell, the second passes.
            while unacknowledged(self.0.socket()).unwrap_or(1) > 0 {
                sleep(pauses.next()).await;
            }
        };
        if timeout(ACKNOWLEDGED_WITHIN, acknowledged).await.is_err() {
            tracing::debug!("a client has not acknowledged its last answers");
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
        // More than the client takes before it reads.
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
