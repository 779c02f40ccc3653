//! Tracks how much of a request has been written.
//!
//! A server may reject a request and close the connection while its body is being written. The
//! response is then still readable, and the request has had no effect even if there is none.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Debug, Default)]
pub(super) struct WriteProgress {
    bytes: AtomicUsize,
    is_closed: AtomicBool,
}

impl WriteProgress {
    /// Starts counting for the next request.
    pub(super) fn reset(&self) {
        self.bytes.store(0, Ordering::Release);
    }

    /// Whether the request, with a body of `body_len` bytes, was certainly not sent in full.
    /// Valid once the connection has failed.
    pub(super) fn is_cut_off(&self, body_len: usize) -> bool {
        self.is_closed.load(Ordering::Acquire) || self.bytes.load(Ordering::Acquire) < body_len
    }
}

/// Discards writes once the server has closed the connection, so that reading continues.
pub(super) struct WriteTracker<S> {
    pub(super) stream: S,
    pub(super) progress: Arc<WriteProgress>,
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTracker<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTracker<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.progress.is_closed.load(Ordering::Acquire) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_write(cx, bytes)) {
            Ok(written) => {
                self.progress.bytes.fetch_add(written, Ordering::AcqRel);
                Ok(written)
            }
            Err(err)
                if matches!(err.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                self.progress.is_closed.store(true, Ordering::Release);
                Ok(bytes.len())
            }
            Err(err) => Err(err),
        })
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.progress.is_closed.load(Ordering::Acquire) {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
