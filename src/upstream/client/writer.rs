//! The writer task of a connection: coalesces queued frames into few writes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::shared_state::ConnectionState;

const MAX_FRAMES_PER_WRITE: usize = 256;
/// Maximum number of bytes buffered for one write.
const MAX_BUFFER_BYTES: usize = 256 * 1024;
/// Frames of at least this size are written directly, without a copy.
const DIRECT_WRITE_BYTES: usize = 64 * 1024;

/// A frame to write.
#[derive(Debug)]
pub(super) struct OutgoingFrame {
    pub(super) bytes: Bytes,
    /// The key in the pending table; `None` if no response is expected.
    pub(super) opaque: Option<i32>,
}

/// Writes until the connection closes or all its handles are dropped.
pub(super) async fn run(
    socket: impl AsyncWrite + Unpin,
    queue: mpsc::Receiver<OutgoingFrame>,
    state: Arc<ConnectionState>,
) {
    let written = tokio::select! {
        biased;
        () = state.closed.cancelled() => return,
        written = write(socket, queue, &state) => written,
    };
    match written {
        Ok(()) => state.close("no longer used"),
        Err(err) => state.close(&format!("cannot write: {err}")),
    }
}

async fn write(
    mut socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<OutgoingFrame>,
    state: &ConnectionState,
) -> io::Result<()> {
    let mut batch = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    let mut buffer = Vec::new();
    let mut opaques = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    while queue.recv_many(&mut batch, MAX_FRAMES_PER_WRITE).await > 0 {
        // Skip requests whose callers have stopped waiting.
        state.retain_pending(&mut batch, |outgoing| outgoing.opaque);
        for OutgoingFrame { bytes, opaque } in batch.drain(..) {
            let large = bytes.len() >= DIRECT_WRITE_BYTES;
            if large || buffer.len() + bytes.len() > MAX_BUFFER_BYTES {
                flush(&mut socket, &mut buffer, &mut opaques, state).await?;
            }
            if large {
                socket.write_all(&bytes).await?;
                socket.flush().await?;
                state.mark_written(opaque.into_iter());
            } else {
                buffer.extend_from_slice(&bytes);
                opaques.extend(opaque);
            }
        }
        flush(&mut socket, &mut buffer, &mut opaques, state).await?;
    }
    Ok(())
}

async fn flush(
    socket: &mut (impl AsyncWrite + Unpin),
    buffer: &mut Vec<u8>,
    opaques: &mut Vec<i32>,
    state: &ConnectionState,
) -> io::Result<()> {
    if !buffer.is_empty() {
        socket.write_all(buffer).await?;
        // TLS may still buffer the last bytes.
        socket.flush().await?;
        buffer.clear();
        state.mark_written(opaques.drain(..));
    }
    Ok(())
}
