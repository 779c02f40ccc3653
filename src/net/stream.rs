//! A connection to a peer, encrypted or not.
//!
//! Plain ones are the system's sockets, with nothing in between. Of encrypted ones the bytes that have arrived may wait
//! in the cipher and not in the socket: whether there is something to read is found out by reading a byte ahead.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::net::{TcpStream, tcp};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

/// See the module.
#[derive(Debug)]
pub(crate) enum Wire {
    Plain(TcpStream),
    Tls(Box<Encrypted>),
}

/// Either, with nothing of its own around it.
pub(crate) type Stream = Either<TcpStream, TlsStream<TcpStream>>;

#[derive(Debug)]
pub(crate) struct Encrypted {
    stream: TlsStream<TcpStream>,
    ahead: Ahead,
}

impl Encrypted {
    /// Of one that nothing was read from yet.
    pub(crate) fn into_inner(self) -> TlsStream<TcpStream> {
        self.stream
    }
}

/// What was read ahead: a byte, the end, or a failure.
type Ahead = Option<io::Result<Option<u8>>>;

impl From<TcpStream> for Wire {
    fn from(socket: TcpStream) -> Self {
        Self::Plain(socket)
    }
}

impl From<TlsStream<TcpStream>> for Wire {
    fn from(stream: TlsStream<TcpStream>) -> Self {
        Self::Tls(Box::new(Encrypted { stream, ahead: None }))
    }
}

impl Wire {
    /// The system's end of it.
    pub(crate) fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(encrypted) => encrypted.stream.get_ref().0,
        }
    }

    /// As one stream, for who looks after it alone; nothing was read from it yet.
    pub(crate) fn into_stream(self) -> Stream {
        match self {
            Self::Plain(socket) => Either::Left(socket),
            Self::Tls(encrypted) => Either::Right(encrypted.into_inner()),
        }
    }

    /// Both directions, for one task.
    pub(crate) fn split(&mut self) -> (ReadSide<'_>, WriteSide<'_>) {
        match self {
            Self::Plain(socket) => {
                let (read, write) = socket.split();
                (ReadSide::Plain(read), WriteSide::Plain(write))
            }
            Self::Tls(encrypted) => {
                let Encrypted { stream, ahead } = &mut **encrypted;
                let (read, write) = split(stream);
                (ReadSide::Tls(read, ahead), WriteSide::Tls(write))
            }
        }
    }

    /// Returns when there is something to read, if only the end.
    pub(crate) async fn readable(&mut self) {
        match self {
            // An error shows itself in the read.
            Self::Plain(socket) => drop(socket.readable().await),
            Self::Tls(encrypted) => {
                let Encrypted { stream, ahead } = &mut **encrypted;
                poll_fn(|cx| look_ahead(stream, ahead, cx)).await;
            }
        }
    }

    /// Whether the peer has said something, once it has, or has ended the connection. It is still to be read.
    pub(crate) async fn has_spoken(&mut self) -> io::Result<bool> {
        self.readable().await;
        match self {
            Self::Plain(socket) => Ok(socket.peek(&mut [0]).await? > 0),
            Self::Tls(encrypted) => match &encrypted.ahead {
                Some(Ok(byte)) => Ok(byte.is_some()),
                Some(Err(err)) => Err(err.kind().into()),
                None => Ok(false),
            },
        }
    }

    /// Reads once without waiting; `None` when nothing is there after all.
    pub(crate) async fn read_now(
        &mut self,
        buffer: &mut bytes::BytesMut,
    ) -> Option<io::Result<usize>> {
        let (mut side, _) = self.split();
        let mut read = pin!(side.read_buf(buffer));
        poll_fn(|cx| match read.as_mut().poll(cx) {
            Poll::Ready(read) => Poll::Ready(Some(read)),
            Poll::Pending => Poll::Ready(None),
        })
        .await
    }

    /// Writes all of it, to the last byte.
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.split().1.write_all(bytes).await
    }

    /// Says that nothing more will be written.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.shutdown().await,
            Self::Tls(encrypted) => encrypted.stream.shutdown().await,
        }
    }
}

/// What comes in.
#[derive(Debug)]
pub(crate) enum ReadSide<'a> {
    Plain(tcp::ReadHalf<'a>),
    Tls(ReadHalf<&'a mut TlsStream<TcpStream>>, &'a mut Ahead),
}

impl ReadSide<'_> {
    /// As [`Wire::readable`].
    pub(crate) async fn readable(&mut self) {
        match self {
            Self::Plain(half) => drop(half.readable().await),
            Self::Tls(half, ahead) => poll_fn(|cx| look_ahead(half, ahead, cx)).await,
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
            Self::Tls(half, ahead) => read(half, ahead, cx, into),
        }
    }
}

/// What goes out.
#[derive(Debug)]
pub(crate) enum WriteSide<'a> {
    Plain(tcp::WriteHalf<'a>),
    Tls(WriteHalf<&'a mut TlsStream<TcpStream>>),
}

impl WriteSide<'_> {
    /// As [`Wire::write_all`].
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(half) => half.write_all(bytes).await,
            Self::Tls(half) => {
                half.write_all(bytes).await?;
                // The cipher may have kept the end.
                half.flush().await
            }
        }
    }
}

// === reading ahead ===

fn look_ahead<R: AsyncRead + Unpin>(
    from: &mut R,
    ahead: &mut Ahead,
    cx: &mut Context<'_>,
) -> Poll<()> {
    if ahead.is_none() {
        let mut byte = [0];
        let mut into = ReadBuf::new(&mut byte);
        let read = ready!(poll(from, cx, &mut into));
        *ahead = Some(read.map(|_| into.filled().first().copied()));
    }
    Poll::Ready(())
}

/// Reads all that is there: a record of the cipher is small.
fn read<R: AsyncRead + Unpin>(
    from: &mut R,
    ahead: &mut Ahead,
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
        let has_some = into.filled().len() > before;
        match poll(from, cx, into) {
            Poll::Ready(Ok(1..)) => {}
            Poll::Pending if has_some => break,
            Poll::Ready(end) if has_some => {
                *ahead = Some(end.map(|_| None));
                break;
            }
            other => return other.map_ok(drop),
        }
    }
    Poll::Ready(Ok(()))
}

/// Returns how much was read. Many peers end a connection without saying so in the cipher; what they have sent is
/// whole frames or it is not, encrypted or not.
fn poll<R: AsyncRead + Unpin>(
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
