//! A TCP connection with optional TLS.
//!
//! Plaintext connections use the socket directly. With TLS, received data may be buffered in the
//! TLS session instead of the socket, so readiness is detected by reading one byte ahead.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::net::{TcpStream, tcp};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

/// A plaintext or TLS connection that can wait for data without a read buffer.
#[derive(Debug)]
pub(crate) enum MaybeTlsStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>, ReadAhead),
}

/// A plaintext or TLS stream without read-ahead.
pub(crate) type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// The result of reading ahead: a byte, EOF or an error.
type ReadAhead = Option<io::Result<Option<u8>>>;

impl From<TcpStream> for MaybeTlsStream {
    fn from(socket: TcpStream) -> Self {
        Self::Plain(socket)
    }
}

impl From<TlsStream<TcpStream>> for MaybeTlsStream {
    fn from(stream: TlsStream<TcpStream>) -> Self {
        Self::Tls(Box::new(stream), None)
    }
}

impl MaybeTlsStream {
    /// The underlying TCP socket.
    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream, _) => stream.get_ref().0,
        }
    }

    /// Unwraps the stream. Call this before any read, or the read-ahead byte is lost.
    pub(crate) fn into_stream(self) -> Stream {
        match self {
            Self::Plain(socket) => Either::Left(socket),
            Self::Tls(stream, _) => Either::Right(*stream),
        }
    }

    /// Borrows the read and write halves, for use within one task.
    pub(crate) fn split(&mut self) -> (ReadSide<'_>, WriteSide<'_>) {
        match self {
            Self::Plain(socket) => {
                let (read, write) = socket.split();
                (ReadSide::Plain(read), WriteSide::Plain(write))
            }
            Self::Tls(stream, ahead) => {
                let (read, write) = split(&mut **stream);
                (ReadSide::Tls(read, ahead), WriteSide::Tls(write))
            }
        }
    }

    /// See [`ReadSide::readable`].
    pub(crate) async fn readable(&mut self) {
        self.split().0.readable().await;
    }

    /// Waits for data (`true`) or EOF (`false`), without consuming it.
    pub(crate) async fn wait_for_data(&mut self) -> io::Result<bool> {
        self.readable().await;
        match self {
            Self::Plain(socket) => Ok(socket.peek(&mut [0]).await? > 0),
            Self::Tls(_, Some(Ok(byte))) => Ok(byte.is_some()),
            Self::Tls(_, Some(Err(err))) => Err(err.kind().into()),
            Self::Tls(_, None) => Ok(false),
        }
    }

    /// Reads once without waiting. Returns `None` if the read would block.
    pub(crate) async fn read_now(
        &mut self,
        buffer: &mut bytes::BytesMut,
    ) -> Option<io::Result<usize>> {
        poll_immediate(self.split().0.read_buf(buffer)).await
    }

    /// Writes and flushes all bytes.
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.split().1.write_all(bytes).await
    }

    /// Shuts down the write direction.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.shutdown().await,
            Self::Tls(stream, _) => stream.shutdown().await,
        }
    }
}

/// The read half of a [`MaybeTlsStream`].
#[derive(Debug)]
pub(crate) enum ReadSide<'a> {
    Plain(tcp::ReadHalf<'a>),
    Tls(ReadHalf<&'a mut TlsStream<TcpStream>>, &'a mut ReadAhead),
}

impl ReadSide<'_> {
    /// Waits until data or EOF can be read. The next read reports any error.
    ///
    /// Unlike [`TcpStream::readable`], it yields when the task has used up its cooperative budget.
    /// No read succeeds then, so a loop of both would never end.
    pub(crate) async fn readable(&mut self) {
        match self {
            Self::Plain(half) => drop(poll_fn(|cx| half.as_ref().poll_read_ready(cx)).await),
            Self::Tls(half, ahead) => poll_fn(|cx| poll_read_ahead(half, ahead, cx)).await,
        }
    }
}

impl AsyncRead for ReadSide<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(half) => Pin::new(half).poll_read(cx, into),
            Self::Tls(half, ahead) => poll_read_available(half, ahead, cx, into),
        }
    }
}

/// The write half of a [`MaybeTlsStream`].
#[derive(Debug)]
pub(crate) enum WriteSide<'a> {
    Plain(tcp::WriteHalf<'a>),
    Tls(WriteHalf<&'a mut TlsStream<TcpStream>>),
}

impl WriteSide<'_> {
    /// Writes and flushes all bytes.
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(half) => half.write_all(bytes).await,
            Self::Tls(half) => {
                half.write_all(bytes).await?;
                // The TLS session may still buffer the last bytes.
                half.flush().await
            }
        }
    }
}

// === reading ahead ===

fn poll_read_ahead<R: AsyncRead + Unpin>(
    from: &mut R,
    ahead: &mut ReadAhead,
    cx: &mut Context<'_>,
) -> Poll<()> {
    if ahead.is_none() {
        let mut byte = [0];
        let mut into = ReadBuf::new(&mut byte);
        let read = ready!(poll_read_once(from, cx, &mut into));
        *ahead = Some(read.map(|_| into.filled().first().copied()));
    }
    Poll::Ready(())
}

/// Reads all available data, since a single read returns only one small TLS record.
fn poll_read_available<R: AsyncRead + Unpin>(
    from: &mut R,
    ahead: &mut ReadAhead,
    cx: &mut Context<'_>,
    into: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    if into.remaining() == 0 {
        return Poll::Ready(Ok(()));
    }
    let before = into.filled().len();
    match ahead.take().transpose()? {
        Some(Some(byte)) => into.put_slice(&[byte]),
        Some(None) => return Poll::Ready(Ok(())),
        None => {}
    }
    while into.remaining() > 0 {
        let has_data = into.filled().len() > before;
        match poll_read_once(from, cx, into) {
            Poll::Ready(Ok(1..)) => {}
            Poll::Pending if has_data => break,
            Poll::Ready(end) if has_data => {
                *ahead = Some(end.map(|_| None));
                break;
            }
            other => return other.map_ok(drop),
        }
    }
    Poll::Ready(Ok(()))
}

/// Returns the number of bytes read. Many peers close without `close_notify`, so that counts as a
/// normal EOF; the frame length already reveals truncation.
fn poll_read_once<R: AsyncRead + Unpin>(
    from: &mut R,
    cx: &mut Context<'_>,
    into: &mut ReadBuf<'_>,
) -> Poll<io::Result<usize>> {
    let before = into.filled().len();
    match ready!(Pin::new(from).poll_read(cx, into)) {
        Ok(()) => Poll::Ready(Ok(into.filled().len() - before)),
        Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
        Err(err) => Poll::Ready(Err(err)),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::net::TcpListener;
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    #[tokio::test]
    async fn is_not_readable_while_no_read_can_succeed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut remote = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut local = MaybeTlsStream::from(listener.accept().await.unwrap().0);
        remote.write_all(b"data").await.unwrap();
        local.readable().await;
        while has_budget_remaining() {
            consume_budget().await;
        }
        assert!(local.read_now(&mut bytes::BytesMut::new()).await.is_none());
        assert_eq!(local.readable().now_or_never(), None);
    }
}
